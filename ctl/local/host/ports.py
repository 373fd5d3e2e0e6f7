"""Checks that the ports and the network of components are free, and finds the process that is using them."""

import os
import re
import select
import socket
import sys
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from ctl.lib.sudo import as_typed
from ctl.local.host.processes import command_line, pids
from ctl.local.state.components import Component
from ctl.local.state.errors import AddressTaken, NetworkTaken
from ctl.local.state.reservations import offsets
from ctl.local.state.settings import PORTS
from knarr.linux import compat

TEARDOWN_DEADLINE_S = 60.0
FLAG = "--port-offset"
PORT_OFFSETS = range(0, 19_501, 300)
"""Port offsets for clusters. With any two of them, no port of one cluster is a port of the other. The last one stays
below the node ports of services."""


def check_available(components: Sequence[Component]) -> None:
    """Check ports and network for components that are about to start. Raises AddressTaken, NetworkTaken."""
    check_ports(components)
    for component in components:
        check_network(component)


def check_ports(components: Iterable[Component]) -> None:
    """Raise AddressTaken for the first address of ``components`` that cannot be bound."""
    for component in components:
        for address in component.listens:
            if not _can_bind(address):
                owner = find_listener(int(address.rpartition(":")[2]))
                raise AddressTaken(
                    component.name, address, owner, as_typed(with_port_offset(sys.argv[1:], free_shift()))
                )


def check_network(component: Component) -> None:
    """Raise NetworkTaken if ``component`` is a runtime whose bridge belongs to another cluster."""
    if owner := network_owner(component):
        raise NetworkTaken(_flags(component.argv)["--bridge"], owner)


def network_owner(component: Component) -> str:
    """The root directory of another cluster's runtime that uses the same bridge; empty if there is none. A cluster on
    an external runtime is recognized by the service addresses of its proxy.

    If that runtime is about to remove the bridge, wait for it.
    """
    own_flags = _flags(component.argv)
    if "--bridge" not in own_flags:
        return ""
    for pid in pids():
        other_flags = _flags(command_line(pid))
        if (
            other_flags.get("--bridge") == own_flags["--bridge"]
            and other_flags.get("--root") != own_flags["--root"]
            and _shares_network_namespace(pid)
        ):
            if "--teardown" not in other_flags:
                return other_flags.get("--root", "")
            _wait_for_exit(pid)
        elif _is_conflicting_proxy(other_flags, own_flags) and _shares_network_namespace(pid):
            return _state_dir(other_flags)
    return ""


def _is_conflicting_proxy(proxy: Mapping[str, str], runtime: Mapping[str, str]) -> bool:
    """Whether these are flags of a proxy with the service addresses of the runtime's cluster, but of another one."""
    services, state_dir = proxy.get("--service-cidr"), _state_dir(proxy)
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
        return Path(f"/proc/{pid}/ns/net").readlink() == Path("/proc/self/ns/net").readlink()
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
    """The first offset that uses none of the ports ``taken``, or the last one if all do. Pure."""
    shift = 0
    for shift in shifts:
        if not any(port + shift in taken for port in PORTS.values()):
            break
    return shift


def with_port_offset(words: Sequence[str], offset: int) -> list[str]:
    """The given command line with ``--port-offset``, if it starts a cluster, else that of ``ctl up``. Pure."""
    if not {"up", "demo"} & set(words):
        words = ["up"]
    remaining = [
        word
        for before, word in zip(["", *words], words, strict=False)
        if FLAG not in (before, word) and not word.startswith(f"{FLAG}=")
    ]
    return [*remaining, FLAG, str(offset)]


def free_shift() -> int:
    """An offset that is free now, and stays free when all other clusters of this host are up."""
    reserved = {port + offset for offset in offsets() for port in PORTS.values()}
    return shift_of(reserved | {port for _, port, _ in _listeners()})


def find_listener(port: int) -> str:
    """The process that listens on TCP ``port``, as ``program (pid N)``; empty if it cannot be seen."""
    inodes = {inode for _, listening_port, inode in _listeners() if listening_port == port}
    for pid in pids() if inodes else ():
        if inodes.intersection(_descriptors(pid)):
            return f"{Path(f'/proc/{pid}/comm').read_text().strip()} (pid {pid})"
    return ""


def is_shadowed(address: str, port: int) -> bool:
    """Whether connections to an IPv4 address and TCP port would go to a listener on all addresses."""
    addresses = {listening_address for listening_address, number, _ in _listeners() if number == port}
    return address not in addresses and not addresses.isdisjoint(("0.0.0.0", ""))


def have_same_listener(*sockets: tuple[str, int]) -> bool:
    """Whether one process listens on all of these IPv4 addresses and TCP ports. Only root sees every process."""
    listeners = list(_listeners())
    inodes = [{inode for *place, inode in listeners if tuple(place) == tuple(item)} for item in sockets]
    for pid in pids() if all(inodes) else ():
        descriptors = set(_descriptors(pid))
        if all(descriptors & candidates for candidates in inodes):
            return True
    return False


def _descriptors(pid: int) -> Iterable[str]:
    """The link targets of a process's descriptors, without those that are closed meanwhile."""
    try:
        links = list(Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return
    for link in links:
        with suppress(OSError):
            yield str(link.readlink())


def _listeners() -> Iterable[tuple[str, int, str]]:
    """Every TCP listener: its IPv4 address or "", its port, and its ``socket:[inode]`` as in /proc/PID/fd."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        try:
            lines = Path(table).read_text().splitlines()[1:]
        except OSError:
            continue
        for fields in map(str.split, lines):
            if fields[3] == "0A":
                address, _, port = fields[1].partition(":")
                ipv4 = socket.inet_ntoa(int(address, 16).to_bytes(4, sys.byteorder)) if len(address) == 8 else ""
                yield ipv4, int(port, 16), f"socket:[{fields[9]}]"
