"""Routes traffic from the workload's replicas and from the host to the local program.

The program shares the network namespace of one replica, and receives that replica's traffic directly, or through
``loopback.py`` if it listens on localhost. Traffic from the other replicas and from the host goes through relays.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from socket import IPPROTO_TCP
from typing import NamedTuple

from knarr.cri_runtime.linux.mount_members import members
from knarr.cri_runtime.linux.namespace import setns
from knarr.cri_runtime.network.relay import Endpoint, Hop, Relay, Side
from knarr.ctl.intercept.loopback import Redirects
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.port_forwarder.sockets import FIRST_EPHEMERAL, Listeners, NetworkNamespace
from knarr.ctl.local.state.addresses import interfaces
from knarr.linux import netns, procfs
from knarr.linux.constants import CLONE_NEWNET
from knarr.network.forwarded_ports import ANY, LOCALHOST, LOCALHOST6, Port, is_loopback


class Plan(NamedTuple):
    """The local program's listening ports, grouped by how they are exposed."""

    redirected: set[Port]
    """The ports that are bound to localhost, and to which the pod's incoming traffic is redirected."""
    shared: set[Port]
    """The ports that also receive the traffic sent to the workload's other replicas."""
    private: set[Port]
    """The ports that are exposed on the host's localhost, such as a debugger's port."""


def plan_ports(listening: Iterable[Port], gets_traffic: Callable[[Port], bool]) -> Plan:
    """Decide how to expose each listening port."""
    best: dict[tuple[int, int], Port] = {}
    # If several sockets share a port number, prefer the wildcard address, and then IPv4.
    for port in sorted(listening, key=lambda port: (is_loopback(port.address), port.address)):
        best.setdefault((port.protocol, port.number), port)
    local = {port for port in best.values() if is_loopback(port.address)}
    redirected = set(filter(gets_traffic, local))
    private = {port for port in best.values() if port.protocol == IPPROTO_TCP and not gets_traffic(port)}
    return Plan(redirected, {*best.values()} - local | redirected, private)


class Traffic:
    """Tracks the local program's listening sockets, and routes traffic to them.

    ``namespace`` is the program's mount namespace. ``pid`` is a process in the pod's network namespace.
    """

    def __init__(self, namespace: int, pid: int, is_host_network: bool, gets_traffic: Callable[[Port], bool]) -> None:
        """Attach to the network namespace of the process ``pid``. Raises OSError."""
        self._namespace = namespace
        self._is_host_network = is_host_network
        self._gets_traffic = gets_traffic
        self._host = Side()
        self._pod = _network_of(pid)
        self._listeners = self._pod.call(Listeners)
        self._redirects = self._pod.call(Redirects)
        self._replicas: dict[int, NetworkNamespace] = {}
        self._relays: dict[tuple[Side, Port, Port], Relay] = {}
        self._host_relays: list[Relay] = []
        self._plan = Plan(set(), set(), set())
        self._reported: set[str] = set()

    def forward_to_host(self, numbers: Iterable[int]) -> None:
        """Forward these TCP ports from the pod's localhost to the host's localhost. Raises CtlError."""

        def choose(client: Endpoint, local: Endpoint) -> Hop:
            return Hop(self._host, local)

        for number in () if self._is_host_network else numbers:
            try:
                self._host_relays.append(Relay(self._pod, IPPROTO_TCP, (LOCALHOST, number), choose))
            except OSError as err:
                fail(f"--host-port {number}: cannot listen on that port in the container's network: {err.strerror}")

    def poll(self) -> None:
        """Update the routing if the program has opened or closed listening sockets. Raises OSError."""
        now = time.monotonic()
        if self._listeners.may_have_changed(now) and self._listeners.refresh(now):
            self._plan = plan_ports(_own_ports(self._namespace, self._listeners.ports), self._gets_traffic)
            self._reconcile()

    def set_replicas(self, pids: Collection[int]) -> None:
        """Relay the other replicas' traffic to the program. ``pids`` contains one process from each replica."""
        self._replicas = {pid: network for pid, network in self._replicas.items() if pid in pids}
        for pid in set(pids) - self._replicas.keys():
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just been stopped
                self._replicas[pid] = _network_of(pid)
        self._reconcile()  # also retries the ports that were in use

    def _reconcile(self) -> None:
        plan = self._plan
        desired: set[tuple[Side, Port, Port]] = set()
        for port in plan.redirected - self._redirect_in_kernel(plan.redirected):
            addresses = (str(interface.ip) for interface in self._pod.call(interfaces))
            desired |= {(self._pod, port._replace(address=address), port) for address in addresses}
        for network in self._replicas.values():
            desired |= {(network, port._replace(address=ANY), port) for port in plan.shared}
        if not self._is_host_network:
            desired |= {(self._host, port._replace(address=LOCALHOST), port) for port in plan.private}
        for key in self._relays.keys() - desired:
            self._relays.pop(key).close()
        for key in desired - self._relays.keys():
            self._open(*key)
        for port in sorted(plan.redirected):
            self._report(f"The workload's traffic goes to {port}")

    def _redirect_in_kernel(self, ports: set[Port]) -> set[Port]:
        """Redirect traffic to these localhost ports with nftables, and return the ports for which that succeeded."""
        ports = {port for port in ports if port.address != LOCALHOST6 and not self._is_host_network}
        try:
            self._pod.call(self._redirects.update, ports)
        except OSError:
            return set()
        return ports

    def _open(self, side: Side, port: Port, target: Port) -> None:
        server = LOCALHOST if target.address == ANY else target.address, target.number

        def choose(client: Endpoint, local: Endpoint) -> Hop:
            return Hop(self._pod, server)

        is_notable = side is self._host and is_loopback(target.address) and port.number < FIRST_EPHEMERAL
        try:
            self._relays[side, port, target] = Relay(side, port.protocol, port[1:], choose)
        except OSError as err:
            if is_notable or side is not self._host:
                place = "this host" if side is self._host else "a replica"
                self._report(f"Warning: cannot listen on {port} of {place}: {err.strerror}. Use another port")
            return
        if is_notable:
            self._report(f"{port} is open on this host, and gets none of the workload's traffic")

    def _report(self, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            cli.echo(text, err=True)


def _network_of(pid: int) -> NetworkNamespace:
    with netns.opened(f"/proc/{pid}/ns/net") as namespace:
        return NetworkNamespace(partial(setns, namespace, CLONE_NEWNET))


def _own_ports(namespace: int, ports: Mapping[int, Port]) -> list[Port]:
    """Return the ports that belong to processes in the given mount namespace. ``ports`` is keyed by socket inode."""
    files: set[str] = set()
    for pid in members(namespace):
        with suppress(OSError):  # it has exited
            files.update(procfs.open_files(pid))
    return [port for inode, port in ports.items() if f"socket:[{inode}]" in files]
