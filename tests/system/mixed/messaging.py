"""The checks that apply to every release. Each uses its `name` as topic and Client Identifier."""

from contextlib import closing

from tests.harness.checks import expect
from tests.harness.client import connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import Node
from tests.system.mixed.steps import (
    STEP_S_MAX,
    batch,
    eventually,
    expect_only,
    expect_session,
    leave_session,
    listed_at,
    publish,
    refuses,
    retains,
)


def check_qos(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    with closing(connect(target.mqtt, name)) as subscriber:
        subscriber.subscribe(name, 2)
        for qos in (0, 1, 2):
            sent = publish(source, batch(name, qos))
            expect(f"messages at QoS {qos}", subscriber.receive(len(sent)), sent)
        expect_only(subscriber, [], source, name)


def check_retained(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    sent = publish(source, [Message(name, b"kept", 1, retain=True)])
    eventually("the retained message is replicated", lambda: retains(target, name))
    with closing(connect(target.mqtt, name)) as subscriber:
        subscriber.subscribe(name, 2)
        expect("retained message", subscriber.receive(1), sent)
    publish(source, [Message(name, b"", 1, retain=True)])
    eventually("the deletion is replicated", lambda: not retains(target, name))


def check_shared(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    with closing(connect(source.mqtt, f"{name}-1")) as local, closing(connect(target.mqtt, f"{name}-2")) as remote:
        for member in (local, remote):
            member.subscribe(f"$share/group/{name}", 2)
        sent = publish(source, batch(name, 1) + batch(name, 2))
        eventually("the group gets all messages", lambda: local.poll() + remote.poll() >= len(sent))
        expect("messages of the group", sorted(local.inbox + remote.inbox), sorted(sent))
        expect("both members have messages", bool(local.inbox and remote.inbox), True)


def check_takeover(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    leave_session(source, name)
    sent = publish(source, batch(name, 1) + batch(name, 2))
    expect_session(target, name, sent, source)
    eventually("one session is left", lambda: listed_at(source, "sessions", name) == [target.name])


def check_ban(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    source.api("bans", "POST", {"who": f"client:{name}"})
    eventually("the banned client is refused", lambda: refuses(target, name))
    source.api(f"bans?who=client:{name}", "DELETE")
    eventually("the ban is lifted", lambda: not refuses(target, name))


def check_lists(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    with closing(connect(target.mqtt, name)) as client:
        client.subscribe(name, 2)
        for listing in ("clients", "sessions", "subscriptions"):
            expect(f"nodes in {listing}", listed_at(source, listing, name), [target.name])
    expect("remote ledger", source.api(f"at/{target.api('cluster')['id']}/ledger")["name"], target.name)


def check_spool(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    leave_session(target, name)
    target.stop()
    sent = publish(source, batch(name, 1) + batch(name, 2))

    def is_kept() -> bool:
        # Once all nodes are upgraded, the session fails over to a standby, which takes its messages.
        has_failed_over = bool(listed_at(source, "sessions", name))
        return has_failed_over or source.metric("cluster_spool_messages") >= len(sent)

    eventually("the messages are spooled or the session has failed over", is_kept)
    target.start()
    cluster.wait_converged(STEP_S_MAX)
    expect_session(target, name, sent, source)


def check_will(cluster: Cluster, source: Node, target: Node, name: str) -> None:
    peers = [node for node in cluster.nodes if node is not source]
    eventually("no earlier Will is held", lambda: not any(peer.metric("held_wills") for peer in peers))
    will = Message(name, b"gone", 1)
    with (
        closing(connect(target.mqtt, f"{name}-watcher")) as watcher,
        closing(connect(source.mqtt, name, will=will).stream),
    ):
        watcher.subscribe(name, 2)
        eventually("both peers hold the Will", lambda: all(peer.metric("held_wills") for peer in peers))
        source.kill()
        expect("Will", watcher.receive(1), [will])
        source.start()
        cluster.wait_converged(STEP_S_MAX)
        expect_only(watcher, [], source, name)


def check_new_user(new: Node, old: Node, name: str, is_supported: bool) -> None:
    """Adds a user through the API. The old node gets it, or the response says that it never will."""
    pending = new.api("users", "POST", {"name": name, "password": name})["pending"]
    left_out = [node["name"] for node in pending if not node["supported"]]
    expect("nodes without support", left_out, [] if is_supported else [old.name])
    if is_supported:
        eventually("the old node has the user", lambda: name in [user["name"] for user in old.api("users")["users"]])


def check_upgrade(cluster: Cluster, new: Node, old: Node, name: str) -> None:
    identity = old.api("cluster")["id"]
    leave_session(old, name)
    stored = publish(old, batch(name, 1))
    publish(old, [Message(f"{name}/kept", b"kept", 1, retain=True)])
    old.api("bans", "POST", {"who": f"client:{name}-banned"})
    old.stop()
    spooled = publish(new, batch(name, 2))
    old.program = new.program
    old.start()
    cluster.wait_converged(STEP_S_MAX)
    expect("node identifier", old.api("cluster")["id"], identity)
    expect_session(old, name, stored + spooled, new)
    expect("the retained message is kept", retains(old, f"{name}/kept"), True)
    expect("the ban is kept", refuses(old, f"{name}-banned"), True)


CHECKS = [check_qos, check_retained, check_shared, check_takeover, check_ban, check_lists, check_spool, check_will]
