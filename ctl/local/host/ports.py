"""Checks that the ports and the network of components are free, and finds the process that is using them."""

import os
import re
import select
import socket
import sys
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.containers.port_users import find_user
from knarr.ctl.lib.sudo import as_typed
from knarr.ctl.local.host.processes import command_line, parent_of
from knarr.ctl.local.state.components import Component
from knarr.ctl.local.state.errors import AddressTaken, NetworkTaken
from knarr.ctl.local.state.isolation import current_isolation, isolation_of_process
from knarr.ctl.local.state.reservations import offsets
from knarr.ctl.local.state.settings import PORTS
from knarr.linux import compat, procfs
from knarr.linux.port_holder import WILDCARDS, process_of, servers
lazy from knarr.cri_runtime.network.hostports import list_host_ports
lazy from knarr.linux import redirects
lazy from knarr.linux.netlink import NETLINK_NETFILTER, Netlink

TEARDOWN_DEADLINE_S = 60.0
TCP = socket.IPPROTO_TCP
ANY = "0.0.0.0"
FLAG = "--port-offset"
PORT_OFFSETS = range(0, 19_501, 300)
"""The candidate values for ``--port-offset``. Their ports never overlap each other or the NodePort range."""


def check_available(components: Sequence[Component]) -> None:
    """Check ports and network for components that are about to start. Raises AddressTaken, NetworkTaken."""
    check_ports(components)
    for component in components:
        check_network(component)


def check_ports(components: Iterable[Component]) -> None:
    """Raise AddressTaken for the first address of ``components`` that cannot be bound."""
    for error in taken_addresses(components):
        raise error


def taken_addresses(components: Iterable[Component]) -> Iterator[AddressTaken]:
    """Yield an error for each address of ``components`` that cannot be bound."""
    for component in components:
        for address in component.listens:
            if not _can_bind(address):
                owner = find_listener(int(address.rpartition(":")[2]))
                command = as_typed(with_port_offset(sys.argv[1:], free_shift()))
                yield AddressTaken(component.name, address, owner, command)


def check_network(component: Component) -> None:
    """Raise NetworkTaken if ``component`` is a runtime whose bridge belongs to another cluster."""
    if owner := network_owner(component):
        raise NetworkTaken(_flags(component.argv)["--bridge"], owner)


def network_owner(component: Component) -> str:
    """Return the directory of another cluster that uses this runtime's network, or an empty string if none does.

    If a runtime is currently tearing down the bridge, wait for it to finish.
    """
    own_flags = _flags(component.argv)
    if "--bridge" not in own_flags or not current_isolation().has_bridges:
        return ""
    for pid in procfs.pids():
        other_flags = _flags(command_line(pid))
        if (
            other_flags.get("--bridge") == own_flags["--bridge"]
            and (other_flags.get("--root") != own_flags["--root"] or "--teardown" in other_flags)
            and _shares_network_namespace(pid)
            and isolation_of_process(pid).has_bridges
        ):
            if "--teardown" not in other_flags:
                return other_flags.get("--root", "")
            _wait_for_exit(pid)
        # A cluster with an external runtime can be recognized only by its proxy.
        elif _is_conflicting_proxy(other_flags, own_flags) and _shares_network_namespace(pid):
            return _state_dir(other_flags)
    return ""


def _is_conflicting_proxy(proxy: Mapping[str, str], runtime: Mapping[str, str]) -> bool:
    """Return whether the flags show that a proxy of another cluster uses this runtime's Service CIDR."""
    services = proxy.get("--service-cidr")
    state_dir = _state_dir(proxy)
    return (
        bool(state_dir)
        and services in runtime.get("--cluster-cidr", "").split(",")
        and state_dir != _state_dir(runtime)
    )


def _state_dir(flags: Mapping[str, str]) -> str:
    """The state directory of the cluster to which a runtime or a proxy with these flags belongs."""
    if "--root" in flags:
        return re.sub(r"(/nodes/[^/]+)?/cri$", "", flags["--root"])
    return flags.get("--apiservers-file", "").removesuffix("/apiservers")


def _wait_for_exit(pid: int) -> None:
    with suppress(ProcessLookupError):
        pidfd = compat.pidfd_open(pid)
        select.select([pidfd], [], [], TEARDOWN_DEADLINE_S)
        os.close(pidfd)


def _shares_network_namespace(pid: int) -> bool:
    """Whether a process is in our network namespace, and so sees the same devices."""
    with suppress(OSError):
        return procfs.namespace(pid, "net") == procfs.namespace("self", "net")
    return False


def _flags(words: Iterable[str]) -> dict[str, str]:
    return {name: value for name, _, value in (word.partition("=") for word in words)}


def _can_bind(address: str) -> bool:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        # Like a server, ignore connections in TIME_WAIT.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, int(port)))
        except OSError:
            return False
    return True


def shift_of(taken: Container[int], shifts: Iterable[int] = PORT_OFFSETS) -> int:
    """Return the first port offset that avoids all ports in ``taken``, or the last offset if none does."""
    shift = 0
    for shift in shifts:
        if not any(port + shift in taken for port in PORTS.values()):
            break
    return shift


def with_port_offset(words: Sequence[str], offset: int) -> list[str]:
    """Return the ``ctl`` arguments with ``--port-offset`` set. Any command other than ``demo`` becomes ``up``."""
    if not {"up", "demo"} & set(words):
        words = ["up"]
    remaining = [
        word
        for before, word in zip(["", *words], words, strict=False)
        if FLAG not in (before, word) and not word.startswith(f"{FLAG}=")
    ]
    return [*remaining, FLAG, str(offset)]


def free_shift() -> int:
    """Return a port offset that conflicts with no listening socket, and with no stopped cluster on this host."""
    reserved = {port + offset for offset in offsets() for port in PORTS.values()}
    return shift_of(reserved | {server.port for server in servers(TCP)})


def find_listener(port: int) -> str:
    """Name the container, workload or program that listens on a TCP port, or return "" if there is none."""
    holder = find_user(TCP, ANY, port)
    return holder.name if holder else ""


def is_shadowed(address: str, port: int) -> bool:
    """Return whether another program's wildcard listener would receive the TCP connections meant for a Service.

    Returns False if the user is not allowed to read the proxy's NAT rules.
    """
    addresses = {server.address for server in servers(TCP) if server.port == port}
    if address in addresses or addresses.isdisjoint(WILDCARDS):
        return False
    targets = _redirected_ports()
    return targets is not None and (address, port) not in targets


def find_node_port_conflict(port: int) -> str:
    """Return the name of a non-proxy process that listens on a TCP node port, or "" if none is visible."""
    inodes = {server.inode for server in servers(TCP) if server.port == port and server.address in WILDCARDS}
    holder = find_user(TCP, ANY, port) if process_of(inodes) else None
    return holder.name if holder and not holder.module.startswith("knarr.proxy.") else ""


def find_other_cluster(address: str, port: int, state_dir: Path) -> str:
    """If another cluster's proxy serves this TCP address, return that cluster's state directory, and otherwise ""."""
    port = (_redirected_ports() or {}).get((address, port), port)
    inodes = {
        server.inode for server in servers(TCP) if server.port == port and server.address in (address, *WILDCARDS)
    }
    worker = process_of(inodes)
    if not any(word.startswith("knarr.proxy.") for word in command_line(worker)):
        return ""
    owner = _state_dir(_flags(command_line(parent_of(worker))))
    return owner if owner and Path(owner).resolve() != state_dir.resolve() else ""


def have_same_listener(*sockets: tuple[str, int]) -> bool:
    """Return whether the same process serves all these TCP addresses. Only root can see other users' processes."""
    listeners = list(servers(TCP))
    targets = _redirected_ports() or {}
    places = [(address, targets.get((address, port), port)) for address, port in sockets]
    owners = {process_of({server.inode for server in listeners if server[:2] == place}) for place in places}
    return len(owners) == 1 and 0 not in owners


def _redirected_ports() -> dict[tuple[str, int], int] | None:
    """Map each redirected TCP address and port to its target port. Returns None if the NAT rules are unreadable."""
    try:
        with Netlink(NETLINK_NETFILTER) as kernel:
            targets = redirects.read_all(kernel)
            published = {port.host_port for port in list_host_ports(kernel) if port.protocol == TCP}
    except OSError:
        return None
    return {
        (address, port): target
        for (protocol, address, port), target in targets.items()
        if protocol == TCP and not (address == "127.0.0.1" and port in published)  # a published port has precedence
    }
