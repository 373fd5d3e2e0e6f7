"""What ``externalTrafficPolicy: Local`` asks of a machine: its pods see the addresses of clients from outside.

Besides the kernel's table (``outsidetable.py``), load balancers get to know which machines have pods, and an address on
the machines' own network is answered for by one that has.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

from protos.k8s.core_v1_pb2 import Endpoints, Service
from protos.k8s.discovery_v1_pb2 import EndpointSlice
from proxy.healthports import HealthPorts
from proxy.lan import LanAddresses
from proxy.outsidetable import OutsideTable
from proxy.services import count_ready, plan_listeners, plan_outside

FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")


class Outside:
    """Clients from outside, on one machine. ``node``: the first of its nodes. ``near``: see ``outsidetable.py``."""

    def __init__(self, table: str, addresses: LanAddresses, node: str, near: Sequence[str] = ()) -> None:
        self._table = OutsideTable(table, near)
        self._addresses, self._routes_pods = addresses, bool(near)
        self._ports = HealthPorts()
        self._nodes = frozenset({node})

    def place(self, nodes: Collection[str], pods: Collection[str]) -> bool:
        """Set the nodes of this machine, and the ranges of their pods. Return whether to call ``replace`` for all."""
        before, self._nodes = self._nodes, self._nodes | set(nodes)
        return self._table.place(pods) or self._nodes != before

    def replace(
        self, key: str, service: Service | None, slices: Sequence[EndpointSlice], endpoints: Endpoints | None
    ) -> None:
        """Do for a service what it asks for; None: it is gone."""
        listeners = plan_outside(service, slices, endpoints, self._nodes) if service is not None else []
        self._table.replace(key, listeners)
        port = service.spec.healthCheckNodePort if service is not None else 0
        ready = count_ready(service, slices, endpoints, self._nodes) if service is not None and port else 0
        self._ports.replace(key, port, ready)
        holders: dict[str, set[str]] = {}
        silent = self._addresses.silent
        for each in plan_listeners(service, slices, endpoints) if service is not None and (listeners or silent) else ():
            nodes = {backend.node for backend in each.backends}
            is_out_of_reach = bool(nodes) and nodes <= silent  # we would answer in vain, and another machine may serve
            if each.role != "ClusterIP" and (listeners or is_out_of_reach):
                holders.setdefault(each.address, set()).update(nodes)
        self._addresses.confine(key, holders)

    @property
    def table(self) -> str:
        """The name of the kernel's table."""
        return self._table.name

    def forget(self) -> bool:
        """Record that somebody flushed the table. Return whether :meth:`keep` has to write it again."""
        return self._table.forget()

    def keep(self) -> bool:
        """Update the kernel's table. Returns False if the kernel refuses; try again."""
        return self._table.keep()

    def keep_forwarding(self) -> None:
        """Turn ``net.ipv4.ip_forward`` on for the pods of another runtime. Our own runtime does that itself."""
        with suppress(OSError):
            if self._routes_pods and FORWARDING.read_text().strip() == "0":
                FORWARDING.write_text("1")

    def close(self) -> None:
        """Remove the table, and close the ports."""
        self._table.close()
        self._ports.close()
