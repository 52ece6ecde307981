"""Records the fixtures of a release with that release's binary. It needs redis-server.

    python3 -m tests.released.record BINARY tests/released/COMMIT

    data.tar.gz, node.toml, expected.json   a single node's data directory, configuration and contents
    node.backup                             a backup of that node
    redis.rdb, redis.json                   the same contents in a Redis store
    raft.tar.gz, raft.json                  the data directories of three nodes in Raft mode

Nothing in them expires, and the delayed message is due after 60 years. Add surface.json and every-key.toml, which
are not recorded, and declare the release in tests/flock/released.
"""

import json
import shutil
import subprocess
import tarfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from tests.harness import TIMEOUT_S, mqtt, script
from tests.harness.checks import expect, wait
from tests.harness.client import Client, connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node, start_node
from tests.harness.process import scratch
from tests.released.servers import Redis, WebhookTarget

KEEPERS, QUEUED_EACH, NEWS, IN_FLIGHT, SHARED = 20, 30, 10, 10, 15
UNRELEASED_PACKET_ID = 77
# For the stream and the webhook. The difference exceeds a webhook's max_inflight.
PUBLISHED, CONSUMED = 70, 20
DELAY_DAYS = 60 * 365
NEVER = 0xFFFF_FFFF

# The tests replace this URL, and the listener's port.
WEBHOOK_URL = "http://127.0.0.1:9000/"
SETTINGS = f"""\
disk_reserve = "4MiB"
auth.allow_anonymous = true
delayed.max_seconds = {NEVER}

[[stream]]
name = "past"
source = "past/#"
max_age = "never"

[[webhook]]
name = "hook"
source = "hooked/#"
url = "{WEBHOOK_URL}"
max_retry_delay = "1s"
"""
NODE_TOML = f'data_dir = "data"\nnode.name = "released"\n{SETTINGS}\n[[listener]]\nbind = "127.0.0.1:1883"\n'
# Without replicas no session fails over, so the claims of a stopped node stay.
RAFT_SETTINGS = 'disk_reserve = "4MiB"\nsessions.copies = 1\ncluster.consistency = "raft"\n'
# The entries that a log keeps although its snapshot covers them.
RAFT_ENTRIES_KEPT = 256

Facts = dict[str, object]


def main() -> None:
    parser = script.parser(__doc__)
    parser.add_argument("folder", type=Path)
    arguments = parser.parse_args()
    if (arguments.folder / "expected.json").exists():
        parser.error(f"{arguments.folder} has a recording, and those never change")
    with ExitStack() as stack:
        draft = scratch(stack)
        for record in (record_data_directory, record_redis, record_raft):
            record(stack, arguments.program, draft)
        arguments.folder.mkdir(parents=True, exist_ok=True)
        for file in draft.iterdir():
            shutil.copyfile(file, arguments.folder / file.name)


def record_data_directory(stack: ExitStack, binary: str, folder: Path) -> None:
    node, contents = start_filled(stack, binary)
    command(node, "backup", "create", str(folder / "node.backup"))
    write_json(folder / "expected.json", {"written_at": int(time.time()), "node_id": node_id(node)} | contents)
    node.stop()
    pack(folder / "data.tar.gz", {"data": node.data})
    (folder / "node.toml").write_text(NODE_TOML)


def record_redis(stack: ExitStack, binary: str, folder: Path) -> None:
    directory = scratch(stack)
    redis = Redis(stack, directory)
    node, _ = start_filled(stack, binary, redis.settings)
    write_json(folder / "redis.json", {"node_id": node_id(node)})
    node.stop()
    wait(lambda: not redis.run("KEYS", "*:lease"), goal="the store's lease ends")
    redis.run("SAVE")
    shutil.copyfile(directory / "dump.rdb", folder / "redis.rdb")


def record_raft(stack: ExitStack, binary: str, folder: Path) -> None:
    """Leaves sessions on node3. Half of their claims are only in the snapshots, and half only in the logs."""
    settings = RAFT_SETTINGS + 'cluster.raft.snapshot_interval = "1s"'
    cluster = Cluster(stack, binary, settings, durable=True, logs=True)
    nodes = first, second, owner = [cluster.create(f"node{number}") for number in (1, 2, 3)]
    for node in nodes:
        node.start()
    cluster.wait_converged()
    clients = claim(owner, "in-snapshot")
    compact(nodes)
    for node in nodes:
        node.stop()
        node.lines = RAFT_SETTINGS
        node.start()
        cluster.wait_converged()
    snapshots = read_snapshots(nodes)
    clients += claim(owner, "in-log")
    owner.stop()
    wait(lambda: all(is_out(owner, node) for node in (first, second)), goal="node3 is out")
    status = first.api("cluster/raft")
    voters = {member["name"]: member["id"] for member in status["nodes"] if member["role"] == "voter"}
    expect("voters and claims", (len(voters), status["claims"]), (len(nodes), len(clients)))
    first.stop()
    second.stop()
    expect("snapshots", read_snapshots(nodes), snapshots)
    pack(folder / "raft.tar.gz", {node.name: node.data for node in nodes})
    group = {"id": status["group"], "term": status["term"], "applied": status["applied"]}
    write_json(folder / "raft.json", group | {"voters": voters, "clients": clients})


def claim(node: Node, prefix: str) -> list[str]:
    clients = [f"{prefix}-{number}" for number in range(5)]
    for client in clients:
        session(node, client, client).close()
    publish(node, [Message(client, b"queued", 1) for client in clients])
    return clients


def compact(nodes: list[Node]) -> None:
    """Pushes all entries so far out of the logs. Each connection appends at least one."""
    for _ in range(2 * RAFT_ENTRIES_KEPT):
        connect(nodes[0].mqtt, "filler").close()
    before = read_snapshots(nodes)
    connect(nodes[0].mqtt, "filler").close()
    wait(lambda: not set(before) & set(read_snapshots(nodes)), goal="each node takes a snapshot")


def read_snapshots(nodes: list[Node]) -> list[bytes]:
    return [(node.data / "raft/snapshot").read_bytes() for node in nodes]


def is_out(node: Node, observer: Node) -> bool:
    return any(it["name"] == node.name and it["state"] == "out" for it in observer.api("cluster/raft")["nodes"])


def start_filled(stack: ExitStack, binary: str, store: str = "") -> tuple[Node, Facts]:
    """Returns a node with the contents that tests/flock/released/contents.rs reads back."""
    target = WebhookTarget(stack)
    settings = store + SETTINGS.replace(WEBHOOK_URL, target.url)
    node = start_node(stack, binary, settings, name="released", durable=not store, logs=True)
    contents = fill_queues(node) | fill_open_flows(node) | fill_retained(node) | fill_delayed(node)
    return node, contents | fill_stream(node) | fill_bridge(node, target) | fill_access(node)


def fill_queues(node: Node) -> Facts:
    for keeper in range(KEEPERS):
        session(node, f"keeper-{keeper}", f"queue/{keeper}/#", "all/#").close()
        publish(node, [Message(f"queue/{keeper}/x", b"%d" % n, 1 + n % 2) for n in range(QUEUED_EACH)])
    publish(node, [Message("all/news", b"news %d" % n, 1) for n in range(NEWS)])
    session(node, "member", "$share/group/work/#").close()
    publish(node, numbered("work/x", range(SHARED)))
    return {"keepers": KEEPERS, "queued_each": QUEUED_EACH, "news": NEWS, "share": SHARED}


def fill_open_flows(node: Node) -> Facts:
    with closing(session(node, "in-flight", "flight/#")) as client:
        publish(node, numbered("flight/x", range(IN_FLIGHT)))
        for _ in range(IN_FLIGHT):
            client.read()
    with closing(session(node, "half-sent")) as client:
        client.request(mqtt.publish("half/x", b"half", 2, packet_id=UNRELEASED_PACKET_ID, version=5), mqtt.PUBREC)
    return {"in_flight": IN_FLIGHT, "half": UNRELEASED_PACKET_ID}


def fill_retained(node: Node) -> Facts:
    response_topic = b"\x08" + mqtt.field("answers/here")
    properties = mqtt.content_type("text/plain") + response_topic + mqtt.user_property("key", "värde")
    stored = [Message(f"kept/{n}", b"value %d" % n, 1, retain=True) for n in range(200)]
    stored.append(Message("kept/props", "grüße".encode(), 1, retain=True, properties=properties))
    deleted = [Message(f"kept/{n}", b"", 1, retain=True) for n in range(0, 200, 10)]
    publish(node, stored + deleted)
    return {"retained": len(stored) - len(deleted)}


def fill_delayed(node: Node) -> Facts:
    publish(node, [Message(f"$delayed/{DELAY_DAYS * 86_400}/later", b"in a long time", 1)])
    return {"delayed": 1, "delay_days": DELAY_DAYS}


def fill_stream(node: Node) -> Facts:
    publish(node, numbered("past/x", range(CONSUMED)))
    with closing(session(node, "stream-reader")) as reader:
        reader.subscribe("$stream/past", 1, mqtt.user_property("stream-offset", "earliest"))
        reader.receive(CONSUMED)
    publish(node, numbered("past/x", range(CONSUMED, PUBLISHED)))
    wait(lambda: node.api("streams")["streams"][0]["messages"] == PUBLISHED, goal="the stream has all messages")
    return {"stream": {"published": PUBLISHED, "consumed": CONSUMED}}


def fill_bridge(node: Node, target: WebhookTarget) -> Facts:
    def queued() -> int:
        return int(node.api("bridges/hook")["bridges"][0]["workers"][0]["queued"])

    target.is_available = True
    publish(node, numbered("hooked/x", range(CONSUMED)))
    wait(lambda: len(target.payloads) == CONSUMED and queued() == 0, goal="the first messages are delivered")
    target.is_available = False
    publish(node, numbered("hooked/x", range(CONSUMED, PUBLISHED)))
    wait(lambda: queued() == PUBLISHED - CONSUMED, goal="the other messages are queued")
    return {"bridge": {"published": PUBLISHED, "consumed": CONSUMED}}


def fill_access(node: Node) -> Facts:
    banned, user, password, denied, key = "banned-one", "meter", "made-up-password", "forbidden/#", "deploy"
    node.api("bans", "POST", {"who": f"client:{banned}"})
    node.api("users", "POST", {"name": user, "password": password})
    command(node, "rules", "add", "deny", "--topic", denied)
    command(node, "keys", "create", key, "--role", "operator")
    return {"banned": banned, "users": [user], "password": password, "denied": denied, "keys": [key]}


def session(node: Node, client_id: str, *filters: str) -> Client:
    client = connect(node.mqtt, client_id, 5, clean=False, properties=mqtt.session_expiry(NEVER))
    for topic_filter in filters:
        client.subscribe(topic_filter, 2)
    return client


def numbered(topic: str, numbers: range) -> list[Message]:
    return [Message(topic, b"%d" % number, 1) for number in numbers]


def publish(node: Node, messages: list[Message]) -> None:
    with closing(connect(node.mqtt, "publisher", 5)) as publisher:
        for message in messages:
            publisher.publish(message)


def command(node: Node, *words: str) -> None:
    subprocess.check_output([node.program, *words, "--node", f"127.0.0.1:{node.http}"], timeout=TIMEOUT_S)


def node_id(node: Node) -> str:
    return str(node.api("cluster")["id"])


def pack(file: Path, directories: dict[str, Path]) -> None:
    """Drops the owners, and keeps the modification times, from which packaging/trials sets its clock."""

    def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
        return entry

    with tarfile.open(file, "w:gz", format=tarfile.GNU_FORMAT) as archive:
        for name, directory in directories.items():
            archive.add(directory, name, filter=without_owner)


def write_json(file: Path, facts: Facts) -> None:
    file.write_text(json.dumps(facts, indent=1) + "\n")


if __name__ == "__main__":
    script.run(main)
