"""Checks that scripts/compare measures and stops a broker that a script starts: python3 scripts/check_brokers.py"""

import shlex
import socket
import sys
from contextlib import ExitStack

from brokers import recognise

PATIENCE_S = 60
# Tells each client its process id, and keeps the connections open until it ends.
SERVER = f"""
import os, socket
server, clients = socket.create_server(("127.0.0.1", {{port}})), []
server.settimeout({2 * PATIENCE_S})
while True:
    clients.append(server.accept()[0])
    clients[-1].sendall(b"%d" % os.getpid())
"""

[broker] = recognise(shlex.join(["sh", "-c", '"$@"; exit', "sh", sys.executable, "-c", SERVER]))
with ExitStack() as stack:
    [node] = broker.start(stack, 1, None)
    with socket.create_connection(("127.0.0.1", node.mqtt), PATIENCE_S) as client:
        assert int(client.recv(16)) == node.pid, "the script is measured instead of the broker"
        stack.close()
        assert client.recv(1) == b"", "the broker outlives its run"
