"""Checks that the comparison measures and stops a broker that a script starts: tests/system/run brokers"""

import shlex
import sys
from contextlib import ExitStack

from benches.support.brokers import recognise
from tests.harness import TIMEOUT_S, script
from tests.harness.client import dial

# Tells each client its process id, and keeps the connections open until it ends.
SERVER = f"""
import os, socket
server, clients = socket.create_server(("127.0.0.1", {{port}})), []
server.settimeout({2 * TIMEOUT_S})
while True:
    clients.append(server.accept()[0])
    clients[-1].sendall(b"%d" % os.getpid())
"""


def main() -> None:
    script.parser(__doc__, takes_program=False).parse_args()
    [broker] = recognise(shlex.join(["sh", "-c", '"$@"; exit', "sh", sys.executable, "-c", SERVER]))
    with ExitStack() as stack:
        [node] = broker.start(stack, 1, None)
        with dial(node.mqtt) as client:
            assert int(client.recv(16)) == node.pid, "the script is measured instead of the broker"
            stack.close()
            assert client.recv(1) == b"", "the broker outlives its run"


if __name__ == "__main__":
    script.run(main)
