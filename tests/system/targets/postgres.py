"""PostgreSQL, with a trigger that raises each error of its own list."""

import os
import re
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from tests.harness.ports import free_port
from tests.harness.process import scratch, spawn
from tests.system.targets.base import Fault, Mark, Target, marks
from tests.system.targets.link import HOST, Link

ENDS = dict.fromkeys(("08", "40", "53", "57"), "queue") | dict.fromkeys(("22", "23", "P0"), "dead letters")
SCHEMA = """
CREATE TABLE faults (pattern text, code text);
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE fault text := (SELECT code FROM faults WHERE starts_with(NEW.payload, pattern));
BEGIN
    IF fault IS NOT NULL THEN RAISE 'injected' USING ERRCODE = fault; END IF;
    RETURN NEW;
END $$
"""


def installation() -> Path:
    return max(Path("/usr/lib/postgresql").iterdir())


class Server:
    """A new database server, which trusts the user `flockmq` from its own network."""

    def __init__(self, stack: ExitStack, host: str = "127.0.0.1") -> None:
        self.host, self.port, directory = host, free_port(), scratch(stack, "/tmp")
        # The server does not run as root.
        user = "nobody" if os.getuid() == 0 else None
        if user:
            shutil.chown(directory, user)
        create = f"{installation()}/bin/initdb -D data -U flockmq -A trust -E UTF8 --no-locale -N".split()
        subprocess.run(create, cwd=directory, user=user, check=True, capture_output=True)
        (directory / "data/pg_hba.conf").write_text("host all flockmq samenet trust\n")
        options = f"-D data -h {host} -p {self.port} -k {directory} -F -N 300".split()
        log = scratch(stack) / "log"
        server = spawn(stack, installation() / "bin/postgres", *options, cwd=directory, user=user, log=log)
        # After SIGKILL, its children and its shared memory would stay.
        stack.callback(lambda: server.child and server.child.wait())
        stack.callback(server.send_signal, signal.SIGINT)
        server.wait_until(lambda: "ready to accept" in server.output())

    def run(self, statements: str) -> bytes:
        command = f"psql -XqAt -v ON_ERROR_STOP=1 -h {self.host} -p {self.port} -U flockmq postgres"
        return subprocess.check_output(command.split(), input=statements.encode())


class Postgres(Target):
    kind = "postgres"

    def __init__(self, stack: ExitStack) -> None:
        super().__init__()
        errors = Path("/usr/share/postgresql", installation().name, "errcodes.txt").read_text()
        codes = sorted(set(re.findall(r"(?m)^(\w{5}) +E ", errors)))
        self.faults = [Fault(code, ENDS.get(code[:2], "either")) for code in codes]
        server = Server(stack)
        self.port, self.run = server.port, server.run
        self.run(SCHEMA)
        self.link = Link(stack, self.port)

    def inject(self, faults: dict[str, tuple[str, bool]]) -> None:
        rows = [
            f"('<{name}:{'a:2>' if is_selective else ''}', '{code}')" for name, (code, is_selective) in faults.items()
        ]
        self.run("DELETE FROM faults;" + (f"INSERT INTO faults VALUES {','.join(rows)}" if rows else ""))

    def connection(self, name: str) -> str:
        return f"servers = ['postgres://{HOST}:{self.port}/postgres']\nuser = 'flockmq'"

    def rule(self, place: str) -> str:
        return f"sql = 'INSERT INTO {place} (payload) VALUES (${{payload}})'"

    def create(self, place: str) -> None:
        self.run(f"""
            CREATE TABLE {place} (position serial, payload text);
            CREATE TRIGGER refuse BEFORE INSERT ON {place} FOR EACH ROW EXECUTE FUNCTION refuse()""")

    def read(self, place: str) -> list[Mark]:
        return marks(self.run(f"SELECT left(payload, 40) FROM {place} ORDER BY position"))
