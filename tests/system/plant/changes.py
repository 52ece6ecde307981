"""Configuration changes, as an operator makes them while the cluster runs."""

import random
from subprocess import CompletedProcess

from tests.system.plant.site import Member, Site


def change(site: Site, node: Member, chance: random.Random) -> CompletedProcess[str]:
    """Makes one random change through this node, and returns the result of its last command."""
    number = chance.randrange(20, 100)
    match chance.choice(["limit", "bridge", "stream", "rollback", "rate limit", "rule", "file"]):
        case "limit":
            return node.command("config", "set", "mqtt.max_inflight", str(number))
        case "bridge":
            return node.command(
                "config", "set", chance.choice(["webhook.app", "bridge.hub"]) + ".timeout", f"{number}s"
            )
        case "stream":
            return node.command("config", "set", "stream.history.max_age", f"{550 + number}s")
        case "rollback":
            result = node.command("config", "set", "mqtt.max_inflight", str(100 + number))
            return result if result.returncode else node.command("config", "rollback")
        case "rate limit":
            return node.command("config", "set", "mqtt.max_message_rate", str(1000 + number))
        case "rule":
            return node.command("rules", "add", "deny", "--action", "publish", "--topic", f"closed/{chance.random()}")
        case _:
            for it in site.nodes:
                it.write_config(max_connections=100_000 + number)
            return node.command("reload", "--all")
