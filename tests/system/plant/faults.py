"""Single faults. Each lasts for the time of its `with` block."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from tests.harness.checks import wait
from tests.system.plant.network import between, filtering
from tests.system.plant.site import Member, Site


@contextmanager
def crash(_: Site, node: Member) -> Iterator[None]:
    node.kill()
    yield
    node.start()


@contextmanager
def power_loss(_: Site, node: Member) -> Iterator[None]:
    """No FIN or RST tells the peers and HAProxy. The page cache survives, unlike in the fault harness."""
    with filtering(f"ip saddr {node.address} drop", f"ip daddr {node.address} drop"):
        node.kill()
        yield
    node.start()


@contextmanager
def disk_loss(site: Site, node: Member) -> Iterator[None]:
    """The node returns with a new ID, and the operator forgets the old one."""
    old_id = node.api("cluster")["id"]
    node.kill()
    shutil.rmtree(node.data)
    yield
    node.start()
    wait(lambda: site.nodes[0].command("cluster", "forget", old_id).returncode == 0, pause_s=1, goal="it is forgotten")


@contextmanager
def shutdown(_: Site, node: Member) -> Iterator[None]:
    node.stop()
    yield
    node.start()


def isolation(site: Site, node: Member) -> AbstractContextManager[None]:
    return filtering(*(rule for it in site.nodes if it is not node for rule in between(node.address, it.address)))


def stalled_link(site: Site, node: Member) -> AbstractContextManager[None]:
    return filtering(*between(node.address, site.nodes[site.nodes.index(node) - 1].address))


def unreachable(port: int) -> AbstractContextManager[None]:
    return filtering(f"tcp dport {port} drop", f"tcp sport {port} drop")


@contextmanager
def webhook_errors(site: Site, _: Member) -> Iterator[None]:
    site.webhook.status = 503
    yield
    site.webhook.status = 200


class Fault(NamedTuple):
    name: str
    during: Callable[[Site, Member], AbstractContextManager[None]]
    # Whether it hits one node, and whether that node may restart. One that was fenced restarts within its process.
    has_victim: bool = True
    may_restart: bool = False
    # Every fault ends within cluster.minority_wait.
    seconds: tuple[float, float] = (1, 45)
    keeps_order: bool = True


FAULTS = (
    Fault("crash", crash, may_restart=True),
    Fault("power-loss", power_loss, may_restart=True),
    Fault("disk-loss", disk_loss, may_restart=True),
    Fault("shutdown", shutdown, may_restart=True),
    Fault("pause", lambda _, node: node.paused(), may_restart=True),
    Fault("isolation", isolation, may_restart=True),
    # Nodes wait 30 s for a link to recover. After that, clients move ahead of their messages (docs/exceptions.md).
    Fault("stalled-link", stalled_link, seconds=(1, 25)),
    Fault("long-stalled-link", stalled_link, seconds=(31, 45), keeps_order=False),
    Fault("database-outage", lambda site, _: unreachable(site.database.port), has_victim=False),
    Fault("hub-outage", lambda site, _: unreachable(site.hub.port), has_victim=False),
    Fault("webhook-errors", webhook_errors, has_victim=False),
)
