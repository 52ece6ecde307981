"""Starts a NATS cluster with MQTT listeners on loopback."""

import json
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.harness import web
from tests.harness.client import connect
from tests.harness.ports import free_port
from tests.harness.process import Process, scratch

# Each subscription at QoS 1 is a consumer, of which a stream has 1,000 at most by default.
LIMITS = {"default_max_consumers": -1}
API_TIMEOUT_S = 60


class NatsServer(Process):
    mqtt: int
    http: int

    def is_healthy(self) -> bool:
        return bool(web.request(self.http, "/healthz"))


def accepts(server: NatsServer) -> bool:
    connect(server.mqtt, f"probe{server.mqtt}").close()
    return True


def start_cluster(stack: ExitStack, program: str, count: int, disk: Path | None) -> list[NatsServer]:
    """Every server has a replica. Like FlockMQ, the cluster syncs a message before its acknowledgement."""
    directory, routes, servers = scratch(stack, disk), [f"127.0.0.1:{free_port()}" for _ in range(count)], []
    for number, route in enumerate(routes):
        config = directory / f"{number}.conf"
        server = NatsServer(stack, program, "--config", config, log=directory / f"{number}.log")
        server.mqtt, server.http = free_port(), free_port()
        settings = {
            "server_name": f"node{number}",
            "listen": f"127.0.0.1:{free_port()}",
            "http": f"127.0.0.1:{server.http}",
            "jetstream": {"store_dir": str(directory / str(number)), "sync_interval": "always", "limits": LIMITS},
            "cluster": {"name": "bench", "listen": route, "routes": [f"nats://{it}" for it in routes]},
            "mqtt": {
                "listen": f"127.0.0.1:{server.mqtt}",
                "stream_replicas": count,
                "js_api_timeout": f"{API_TIMEOUT_S}s",
            },
        }
        config.write_text(json.dumps(settings, indent=2))
        server.start()
        servers.append(server)
    for server in servers:
        server.wait_until(server.is_healthy, goal="NATS has a leader")
        # The first client creates the streams. An attempt that fails can block the next for `js_api_timeout`.
        server.wait_until(partial(accepts, server), 3 * API_TIMEOUT_S, "NATS accepts clients")
    return servers
