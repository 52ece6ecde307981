"""HTTP requests without proxies, and Prometheus metrics."""

import http.client
import json
from contextlib import closing

from tests.harness import TIMEOUT_S


def exchange(
    connection: http.client.HTTPConnection, method: str, path: str, headers: dict[str, str], body: object = None
) -> tuple[int, bytes]:
    """Sends one request with the body as JSON, and closes the connection. Returns the response's status and body."""
    with closing(connection):
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()
        except http.client.HTTPException as error:
            raise ConnectionError(repr(error)) from error


def request(port: int, path: str, method: str = "GET", body: object = None, token: str = "") -> str:
    """Returns the response of a server on loopback. A status of 300 or above is a ConnectionError."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    status, data = exchange(http.client.HTTPConnection("127.0.0.1", port, TIMEOUT_S), method, path, headers, body)
    if status >= 300:
        raise ConnectionError(f"{method} {path} at port {port}: {status} {data[:300]!r}")
    return data.decode()


def metric(page: str, name: str) -> float:
    """Sums the series of flockmq_NAME. The name may end in a complete set of labels."""
    starts = (f"flockmq_{name} ", f"flockmq_{name}{{")
    return sum(float(line.split()[-1]) for line in page.splitlines() if line.startswith(starts))
