"""Checks whether the firewall rules of other programs (Docker, ufw, firewalld) drop the cluster's packets.

The runtime and the proxy add their own rules to allow this traffic. This module warns if packets are dropped anyway,
and removes the rules that a killed proxy has left behind.
"""

import errno
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import Node, nodes
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.formats.text import reason
from knarr.linux import forwarding, nft, redirects
from knarr.linux.firewall import kernel, ruleset
from knarr.linux.firewall.packets import Packet, pod_packets, service_packets
from knarr.linux.firewall.plan import Obstacle, remaining_obstacles
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink

MISSING = frozenset({errno.ENOENT})


def obstacles(settings: Settings) -> list[Obstacle]:
    """Return the firewall rules that currently drop the cluster's packets. Without root, the list is empty.

    Service traffic is checked only after the proxy has added its own rules.
    """
    with suppress(OSError):
        active = [node for node in nodes(settings) if (kernel.DEVICES / node.bridge).exists()]
        return (
            kernel.find_obstacles(list(_packets(settings, active, with_services=_has_proxy(settings))))
            if active
            else []
        )
    return []


def _has_proxy(settings: Settings) -> bool:
    with Netlink(NETLINK_NETFILTER) as socket:
        known = ruleset.tables(socket.request(nft.dump(nft.GETTABLE)))
    return any(table.name == f"knarr_services_{_suffix(settings)}" for table in known)


def _suffix(settings: Settings) -> str:
    """Return the suffix that this cluster's proxy appends to the names of its nftables tables."""
    return settings.service_cidr.partition("/")[0].replace(".", "_")


def predict_obstacles(settings: Settings) -> list[Obstacle]:
    """Return the firewall rules that would still drop the cluster's packets after knarr has added its own rules."""
    with suppress(OSError), Netlink(NETLINK_NETFILTER) as socket:
        return remaining_obstacles(kernel.read(socket), list(_packets(settings, nodes(settings))))
    return []


@contextmanager
def firewall_warnings(layout: Layout) -> Iterator[None]:
    """After the block, even if it fails, warn about firewall rules that drop the cluster's packets."""
    try:
        yield
    finally:
        with suppress(LocalClusterError, OSError):  # there is no cluster
            for obstacle in obstacles(read_settings(layout)):
                cli.echo(f"warning: {obstacle}", err=True)


def _packets(settings: Settings, cluster_nodes: Iterable[Node], with_services: bool = True) -> Iterator[Packet]:
    uplink = kernel.uplink()
    service = settings.service_cidr.partition("/")[0]
    for node in (node for node in cluster_nodes if node.pod_cidr):
        pod = node.pod_cidr.partition("/")[0].removesuffix(".0") + ".2"
        yield from pod_packets(node.bridge, pod, uplink)
        if with_services:
            yield from service_packets(node.bridge, pod, service, uplink)


def borrowed_ports(settings: Settings) -> dict[redirects.Endpoint, int]:
    """Map each host port that the cluster's NAT rules redirect to its target port. Without root, this is empty."""
    with suppress(OSError), Netlink(NETLINK_NETFILTER) as socket:
        if content := redirects.read(socket, redirects.PREFIX + _suffix(settings)):
            return dict(content.host)
    return {}


def remove(settings: Settings) -> list[str]:
    """Remove the proxy's firewall rules, and release the IP forwarding that was enabled for an external runtime.

    Return a description of each thing that could not be removed, with the reason.
    """
    suffix = _suffix(settings)
    left = []
    with Netlink(NETLINK_NETFILTER) as socket:
        rules = kernel.Firewall(f"services of {settings.service_cidr}", socket)
        steps: dict[str, Callable[[], object]] = {f"firewall rules for {settings.service_cidr}": rules.close}
        for kind in ("policy", "detour", "services", "outside", "pods", "redirects"):
            table = f"knarr_{kind}_{suffix}"
            family = nft.NFPROTO_BRIDGE if kind == "detour" else nft.NFPROTO_INET
            deletion = nft.transaction([nft.delete_table(table, MISSING, family)])
            steps[f"nftables table {table}"] = partial(socket.request, *deletion)
        steps["IP forwarding"] = partial(forwarding.release, socket, external=suffix)
        for what, step in steps.items():
            try:
                step()
            except OSError as err:
                left.append(f"{what} ({reason(err)})")
        # If this user or kernel cannot use nftables, every step fails, but the cluster could not add any rules either.
        return left if left and _can_use_nftables(socket) else []


def _can_use_nftables(socket: Netlink) -> bool:
    with suppress(OSError):
        socket.request(nft.dump(nft.GETTABLE))
        return True
    return False
