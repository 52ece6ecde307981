"""webhook.py HOST PORT DIR: an HTTP service that puts the body of each POST into a file before it answers."""

import socketserver
import sys
import time
import uuid
from http.server import BaseHTTPRequestHandler
from pathlib import Path

# The time that a request takes, so that faults meet open requests and the bridge makes batches.
WORK_S = 0.05


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        if len(body) < length:
            return
        time.sleep(WORK_S)
        # The rename leaves no half file if the service is killed.
        file = Path(sys.argv[3], uuid.uuid4().hex)
        file.write_bytes(body)
        file.rename(file.with_suffix(".json"))
        self.send_response_only(204)
        self.end_headers()


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 128


if __name__ == "__main__":
    Server((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
