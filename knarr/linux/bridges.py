"""Lists network bridges, and controls whether bridged traffic goes through netfilter.

The kernel module br_netfilter filters all bridges if a sysctl is set, and otherwise only bridges with the option
``nf_call_iptables``. knarr sets only that option, because the sysctl would subject virtual machines on other bridges to
firewalls that were not written for them. All functions act on the calling thread's network namespace.
"""

import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cache
from ipaddress import IPv4Network
from pathlib import Path
from typing import NamedTuple

from knarr.linux import nft, procfs
from knarr.linux.netlink import NETLINK_NETFILTER, NLM_F_DUMP, Netlink, Request, attr, nested, parse_attrs, text

SYSCTLS = Path("/proc/sys/net/bridge")
RTM_NEWLINK, RTM_GETLINK = 16, 18
IFLA_IFNAME, IFLA_LINKINFO, IFLA_INFO_KIND, IFLA_INFO_DATA, IFLA_BR_NF_CALL_IPTABLES = 3, 18, 1, 2, 36
IFLA_MASTER = 10
RTM_SETNEIGHTBL = 67
NDTA_NAME, NDTA_PARMS, NDTPA_IFINDEX, NDTPA_PROXY_DELAY = 1, 6, 1, 13
ANY_LINK = bytes(16)


class Layout(NamedTuple):
    """The subnets of selected bridges, and the ports of all the other bridges on the host. See :func:`layout_of`.

    ``subnets`` maps each subnet of a selected bridge to that bridge's name. ``other_ports`` lists the network devices
    that are attached to the other bridges.
    """

    subnets: dict[IPv4Network, str]
    other_ports: list[str]


def _list_links(*filters: bytes) -> dict[int, dict[int, bytes]]:
    """Return the netlink attributes of each network device, keyed by interface index. Raises OSError."""
    with Netlink() as routes:
        messages = routes.request(Request(RTM_GETLINK, NLM_F_DUMP, ANY_LINK + b"".join(filters), "list the devices"))
    # The index is at offset 4 of struct ifinfomsg.
    return {_number(message.payload[4:8]): parse_attrs(message.payload[len(ANY_LINK) :]) for message in messages}


def _number(encoded: bytes) -> int:
    return int.from_bytes(encoded, sys.byteorder)


def list_bridges() -> dict[str, bool]:
    """Return the name of each bridge, and whether it has the option ``nf_call_iptables``. Raises OSError."""
    bridges = {}
    for link in _list_links(nested(IFLA_LINKINFO, attr(IFLA_INFO_KIND, "bridge"))).values():
        info = parse_attrs(link.get(IFLA_LINKINFO, b""))
        if text(info.get(IFLA_INFO_KIND, b"")) == "bridge":
            option = parse_attrs(info.get(IFLA_INFO_DATA, b"")).get(IFLA_BR_NF_CALL_IPTABLES, b"")
            bridges[text(link[IFLA_IFNAME])] = any(option)
    return bridges


def _subnets(bridges: Collection[str], networks: Iterable[IPv4Network]) -> dict[IPv4Network, str]:
    """Return a mapping from subnet to bridge name, for the subnets of ``bridges`` that overlap ``networks``."""
    subnets = {}
    requested = list(networks) if bridges else []
    for route in procfs.routes():
        if route.device in bridges and route.is_connected:
            network = IPv4Network((route.destination, route.prefix_length))
            if any(map(network.overlaps, requested)):
                subnets[network] = route.device
    return subnets


def bridges_of(networks: Iterable[IPv4Network]) -> dict[str, bool]:
    """Like :func:`list_bridges`, but return only the bridges whose subnets overlap ``networks``."""
    bridges = list_bridges()
    return {name: bridges[name] for name in _subnets(bridges, networks).values()}


def layout_of(networks: Iterable[IPv4Network]) -> Layout:
    """Describe the bridges whose subnets overlap ``networks``. Raises OSError."""
    links = _list_links()
    names = {index: text(link[IFLA_IFNAME]) for index, link in links.items()}
    subnets = _subnets(list_bridges(), networks)
    masters = {names[index]: _number(link[IFLA_MASTER]) for index, link in links.items() if IFLA_MASTER in link}
    other_ports = sorted(port for port, master in masters.items() if names.get(master) not in subnets.values())
    return Layout(subnets, other_ports)


def is_filtered(networks: Iterable[IPv4Network]) -> bool:
    """Return whether traffic on the bridges of ``networks`` goes through netfilter."""
    with suppress(OSError):
        if (SYSCTLS / "bridge-nf-call-iptables").read_text().strip() == "1":
            return True
        bridges = bridges_of(networks)
        return bool(bridges) and all(bridges.values())
    return False


def enable_filtering(networks: Iterable[IPv4Network]) -> None:
    """Send the traffic on the bridges of ``networks`` through br_netfilter. Raises OSError."""
    bridges = bridges_of(networks)
    option = nested(IFLA_INFO_DATA, attr(IFLA_BR_NF_CALL_IPTABLES, struct.pack("B", True)))
    info = nested(IFLA_LINKINFO, attr(IFLA_INFO_KIND, "bridge"), option)
    with Netlink() as routes:
        for name in (name for name, has_option in bridges.items() if not has_option):
            routes.request(Request(RTM_NEWLINK, 0, ANY_LINK + attr(IFLA_IFNAME, name) + info, f"change bridge {name}"))


def without_arp_proxy_delay(index: int) -> Request:
    """Return a request that disables the kernel's delay of up to 0.8 seconds before proxy ARP replies."""
    parameters = nested(NDTA_PARMS, attr(NDTPA_IFINDEX, index), attr(NDTPA_PROXY_DELAY, bytes(8)))
    body = struct.pack("=Bxxx", socket.AF_INET) + attr(NDTA_NAME, "arp_cache") + parameters
    return Request(RTM_SETNEIGHTBL, 0, body, "turn off the delay of proxy ARP")


def set_proxy_arp(bridge: str, is_on: bool) -> None:
    """Turn proxy ARP on or off for a bridge. Raises OSError.

    While it is on, the host answers the ARP requests that the devices on the bridge send for each other's addresses.
    """
    Path(f"/proc/sys/net/ipv4/conf/{bridge}/proxy_arp_pvlan").write_text(str(int(is_on)))
    with Netlink() as routes:
        routes.request(without_arp_proxy_delay(socket.if_nametoindex(bridge)))


def find_obstacle() -> str:
    """Return the reason why this host cannot filter the traffic within a bridge, or an empty string if it can."""
    if has_module() or _has_bridge_tables() or load_module():
        return ""
    return "its kernel cannot filter the traffic between pods until you run 'sudo modprobe br_netfilter' there"


@cache
def _has_bridge_tables() -> bool:
    """Return whether nftables supports the bridge family. This is tested by adding and deleting a table."""
    name = "knarr_trial"
    trial = (nft.add_table(name), nft.add_base_chain(name, "a", "filter", nft.FORWARD, 0), nft.delete_table(name))
    with suppress(OSError), Netlink(NETLINK_NETFILTER) as kernel:
        kernel.request(*nft.transaction(nft.in_family(nft.NFPROTO_BRIDGE, request) for request in trial))
        return True
    return False


def has_module() -> bool:
    """Return whether br_netfilter is loaded."""
    return (SYSCTLS / "bridge-nf-call-iptables").exists()


def load_module() -> bool:
    """Load br_netfilter if necessary, and return whether it is loaded now."""
    if not has_module():
        _try_modprobe()
    return has_module()


@cache
def _try_modprobe() -> None:
    """Try to load br_netfilter, at most once per process.

    By default, loading the module turns on filtering for all of the host's bridges. This function turns it off again by
    setting the ``bridge-nf-call-*`` sysctls to 0.
    """
    if modprobe := shutil.which("modprobe"):
        subprocess.run([modprobe, "br_netfilter"], check=False, capture_output=True)
    if has_module():
        for family in ("ip", "ip6", "arp"):
            with suppress(OSError):
                (SYSCTLS / f"bridge-nf-call-{family}tables").write_text("0")
