"""Lists network bridges, and controls whether bridged traffic goes through netfilter.

The kernel module br_netfilter filters all bridges if a sysctl is set, and otherwise only bridges with the option
``nf_call_iptables``. knarr sets only that option, because the sysctl would subject virtual machines on other bridges to
firewalls that were not written for them. All functions act on the calling thread's network namespace.
"""

import shutil
import struct
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from knarr.linux import procfs
from knarr.linux.netlink import NLM_F_DUMP, Netlink, Request, attr, nested, parse_attrs, text

SYSCTLS = Path("/proc/sys/net/bridge")
RTM_NEWLINK, RTM_GETLINK = 16, 18
IFLA_IFNAME, IFLA_LINKINFO, IFLA_INFO_KIND, IFLA_INFO_DATA, IFLA_BR_NF_CALL_IPTABLES = 3, 18, 1, 2, 36
ANY_LINK = bytes(16)


def list_bridges() -> dict[str, bool]:
    """Return the name of each bridge, and whether it has the option ``nf_call_iptables``. Raises OSError."""
    body = ANY_LINK + nested(IFLA_LINKINFO, attr(IFLA_INFO_KIND, "bridge"))
    with Netlink() as routes:
        messages = routes.request(Request(RTM_GETLINK, NLM_F_DUMP, body, "list the bridges"))
    bridges = {}
    for link in (parse_attrs(message.payload[len(ANY_LINK) :]) for message in messages):
        info = parse_attrs(link.get(IFLA_LINKINFO, b""))
        if text(info.get(IFLA_INFO_KIND, b"")) == "bridge":
            option = parse_attrs(info.get(IFLA_INFO_DATA, b"")).get(IFLA_BR_NF_CALL_IPTABLES, b"")
            bridges[text(link[IFLA_IFNAME])] = any(option)
    return bridges


def bridges_of(networks: Iterable[IPv4Network]) -> dict[str, bool]:
    """Like :func:`list_bridges`, but return only the bridges whose subnets overlap ``networks``."""
    bridges = list_bridges()
    connected = {}
    requested = list(networks) if bridges else []
    for route in procfs.routes():
        if route.device in bridges and route.is_connected:
            network = IPv4Network((route.destination, route.prefix_length))
            if any(map(network.overlaps, requested)):
                connected[route.device] = bridges[route.device]
    return connected


def is_filtered(networks: Iterable[IPv4Network]) -> bool:
    """Return whether traffic on the bridges of ``networks`` goes through netfilter."""
    with suppress(OSError):
        if (SYSCTLS / "bridge-nf-call-iptables").read_text().strip() == "1":
            return True
        bridges = bridges_of(networks)
        return bool(bridges) and all(bridges.values())
    return False


def enable_filtering(networks: Iterable[IPv4Network]) -> None:
    """Send the traffic on the bridges of ``networks`` through netfilter. Raises OSError."""
    bridges = bridges_of(networks)
    if bridges and not SYSCTLS.exists():
        _load_module()
    option = nested(IFLA_INFO_DATA, attr(IFLA_BR_NF_CALL_IPTABLES, struct.pack("B", True)))
    info = nested(IFLA_LINKINFO, attr(IFLA_INFO_KIND, "bridge"), option)
    with Netlink() as routes:
        for name in (name for name, has_option in bridges.items() if not has_option):
            routes.request(Request(RTM_NEWLINK, 0, ANY_LINK + attr(IFLA_IFNAME, name) + info, f"change bridge {name}"))


def _load_module() -> None:
    """Load br_netfilter, and turn off its sysctls, which are on by default. Raises OSError."""
    if modprobe := shutil.which("modprobe"):
        subprocess.run([modprobe, "br_netfilter"], check=False, capture_output=True)
    for family in ("ip", "ip6", "arp"):
        (SYSCTLS / f"bridge-nf-call-{family}tables").write_text("0")
