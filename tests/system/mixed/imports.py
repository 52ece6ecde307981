"""A node of an earlier release never ignores imported rules and hashes unnoticed."""

from contextlib import closing

from tests.harness.checks import Failure, expect
from tests.harness.client import Refused, connect
from tests.harness.cluster import Cluster
from tests.harness.node import Node
from tests.system.mixed.steps import STEP_S_MAX, eventually

RULES = {"users": [], "rule_sets": [{"client_id": "imported", "rules": [{"permission": "deny", "topic": ["vault"]}]}]}
BCRYPT = "$2b$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu"
HASHES = {"users": [{"name": "imported", "hash": BCRYPT}]}


def check_imports(cluster: Cluster, new: Node, old: Node) -> None:
    """Leaves the cluster as it was."""
    single = new.api("rules", "POST", {"permission": "deny", "client_id": ["imported"], "topic": ["vault"]})["rule"]
    eventually("a single rule holds at the old node", lambda: allowed(old) == ["hall"])
    new.api(f"rules?id={single}", "DELETE")
    for body in (RULES, HASHES):
        expect_refusal(new, body, f"{old.name} runs an earlier one")

    # The old node is away during the import, and comes back without an upgrade.
    old.stop()
    eventually("the old node has left", lambda: "left" in [it["state"] for it in new.api("cluster")["nodes"]])
    new.api("users/import", "POST", RULES)
    old.start()
    cluster.wait_converged(STEP_S_MAX)
    expect("subscriptions at the new and the old node", [allowed(new), allowed(old)], [["hall"], []])
    pending = new.api("users/import", "POST", {"users": []})["pending"]
    expect("nodes without support", [it["name"] for it in pending if not it["supported"]], [old.name])
    eventually("an alarm names it", lambda: f"{old.name} runs an earlier release" in new.get("/api/v1/alarms"))

    new.api("rules?id=client:imported", "DELETE")
    eventually("the old node serves again", lambda: allowed(old) == ["hall", "vault"])


def allowed(node: Node) -> list[str]:
    topics = []
    with closing(connect(node.mqtt, "imported")) as client:
        for topic in ("hall", "vault"):
            try:
                client.subscribe(topic, 0)
            except Refused:
                continue
            topics.append(topic)
    return topics


def expect_refusal(node: Node, body: object, reason: str) -> None:
    try:
        node.api("users/import", "POST", body)
    except ConnectionError as error:
        expect(f"status and reason in {error}", [": 409 " in str(error), reason in str(error)], [True, True])
    else:
        raise Failure(f"{node.name} has taken {body}")
