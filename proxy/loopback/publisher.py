"""Opens a cluster's node ports, host ports and load balancers on the host, and the cluster IPs that ``ctl`` requests.

The rules and the report are those of a rootless cluster's port forwarder, so ``ctl url`` treats both alike. The ports
are taken from the redirects in the address table, and a worker process of their own relays them.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from knarr.concurrency.clock import until_tick
from knarr.linux import host_access
from knarr.linux.addresses import can_bind
from knarr.network.forwarded_ports import LOCALHOST, Port, plan_inward, plan_ipv6_aliases
from knarr.network.loopback import addresses
from knarr.network.loopback.cluster import REDIRECTS, REFUSED, WANTED, Cluster
from knarr.network.service_ports import DIRECTORY, ServicePorts
from knarr.proxy.loopback.redirects import KINDS, is_borrowed
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener
from knarr.proxy.userspace import dataplane
from knarr.proxy.userspace.dataplane import DataPlane
from knarr.proxy.userspace.redirects import PROTOCOLS
from knarr.storage.files import replace_file, version_of

POLL_S = 0.2
"""How often to check whether the runtime has changed a host port, or ``ctl`` has requested a port."""
_NAMES = {number: name for name, number in PROTOCOLS.items()}
_PROTOCOL_OF = {kind: protocol for protocol, kind in KINDS.items()}


class Publisher:
    """Keeps the host's ports in line with a cluster's address table, and lists them in the file ``report``."""

    def __init__(self, cluster: Cluster, report: Path) -> None:
        self._cluster = cluster
        self._report = report
        self._services = ServicePorts(report.parent)
        self._requests: set[Port] = set()
        self._problems: dict[Port, str] = {}
        self._reported = ""
        self._is_due = asyncio.Event()

    def wake(self) -> None:
        """Update the ports soon."""
        self._is_due.set()

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Run until canceled. ``on_ready`` is called once the first report has been written."""
        directories = f"{self._cluster.table}/{REDIRECTS}", f"{self._report.parent}/{DIRECTORY}"
        seen = None
        async with dataplane.running(0, lambda *_: None) as plane:
            plane.on_conflict = self._note_problem
            while True:
                if (versions := [*map(version_of, directories)]) != seen or self._is_due.is_set():
                    seen = versions
                    self._is_due.clear()
                    await self._reconcile(plane)
                    on_ready()
                with suppress(TimeoutError):
                    async with asyncio.timeout(until_tick(POLL_S)):
                        await self._is_due.wait()

    def _note_problem(self, _service: str, endpoint: tuple[str, str, int], cause: str) -> None:
        self._problems[Port(PROTOCOLS[endpoint[0]], *endpoint[1:])] = cause
        self.wake()

    def _read_ports(self) -> tuple[dict[Port, addresses.Endpoint], set[Port]]:
        """Return the target of each port on which the cluster listens, and which of these ports are optional."""
        redirects = self._cluster.redirects()
        targets, optional = {}, set()
        for (kind, ip, number), target in redirects.items():
            port = Port(_PROTOCOL_OF[kind], ip, number)
            if is_borrowed((kind, ip, number), target):
                if (kind, WANTED, number) in redirects:
                    continue
                optional.add(port)
            if target != REFUSED and "@" not in ip:
                targets[port] = target
        return targets, optional

    async def _reconcile(self, plane: DataPlane) -> None:
        targets, optional = self._read_ports()
        shared = {port.address for port in targets if can_bind(port.address)}
        lowest = host_access.lowest_bindable_port()
        # The optional ports come first, so that any other use of the same port replaces them.
        published = plan_inward(optional, (), lowest) | plan_inward(targets.keys() - optional, shared, lowest)
        failed = {port for port, cause in self._problems.items() if cause}
        requested = self._services.plan(targets, {*published, *failed})
        plan = plan_ipv6_aliases(published) | published | requested
        plane.replace("host", [_listener(port, targets[inner], port in requested) for port, inner in plan.items()])
        await plane.status()  # waits until each port is open or has failed
        self._problems = {port: cause for port, cause in self._problems.items() if cause and port in plan}
        if not requested.keys() & self._problems.keys():  # otherwise the next pass chooses another port
            listed = {
                port: inner for port, inner in published.items() if inner not in optional or port not in self._problems
            }
            self._write_report(listed | requested, optional & listed.keys())

    def _write_report(self, plan: dict[Port, Port], optional: set[Port]) -> None:
        # Removing a request must not cause a write: 'ctl down --purge' may be emptying the directory.
        if not self._services.numbers.keys() <= self._requests:
            self._requests = set(self._services.numbers)
        ports = [
            {"machine": str(port), "cluster": str(inner), "problem": self._problems.get(port, "")}
            for port, inner in plan.items()
        ]
        report = {"ports": ports, "requests": sorted(map(str, self._requests)), "borrowed": sorted(map(str, optional))}
        if (text := json.dumps(report, indent=2) + "\n") != self._reported:
            with suppress(OSError):  # the disk is full, or 'ctl down --purge' has removed the directory
                replace_file(self._report, text)
                self._reported = text


def _listener(port: Port, target: addresses.Endpoint, is_private: bool) -> Listener:
    """Return the listener for a port of the host. Only the cluster's owner and root may use a private one."""
    endpoint = _NAMES[port.protocol], port.address, port.number
    sources = (LOCALHOST,) if is_private else ()
    return Listener("", "host", "", *endpoint, "ExternalIP", (Backend(*target),), sources=sources)
