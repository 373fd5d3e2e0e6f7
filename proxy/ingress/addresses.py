"""Chooses the ports that the ingress HTTP server binds.

Where possible the server binds a spare port, and the kernel redirects the public port to it
(``proxy/userspace/redirects.py``).
"""

from collections.abc import Callable, Collection, Mapping

from knarr.proxy.ingress.plan import INGRESS_SERVICE, LOCALHOST, Plan
from knarr.proxy.planning.services import ANY_IPV4, Listener
from knarr.proxy.userspace.conflicts import Report
from knarr.proxy.userspace.dataplane import ListenerStatus
from knarr.proxy.userspace.redirects import Redirects
from knarr.proxy.userspace.sockets import host_port

Key = tuple[str, str, int]
"""Identifies an HTTP listener as (router name, IP address, port)."""


def _all_addresses(port: int) -> list[str]:
    return [ANY_IPV4]


class Addresses:
    """Tracks the port that each HTTP listener really binds, and reports listeners that cannot be opened."""

    def __init__(
        self, redirects: Redirects, report: Report, node_port_addresses: Callable[[int], list[str]] = _all_addresses
    ) -> None:
        """``node_port_addresses`` returns the IP addresses on which to serve a given node port."""
        self._node_port_addresses = node_port_addresses
        self._redirects = redirects
        self._report = report
        self._ports: dict[Key, int] = {}  # the port on which the server listens
        self._borrowed: set[Key] = set()
        self._errors: dict[Key, str] = {}

    @property
    def is_complete(self) -> bool:
        """Whether a port could be assigned to every required listener."""
        return self._errors.keys() <= self._ports.keys()

    def assign(self, plan: Plan, host_addresses: Collection[str]) -> Plan:
        """Return a copy of ``plan`` in which each listener's port is replaced by the port to bind.

        On the host's own addresses, Ingresses use a port only while no other program needs it.
        """
        listeners: dict[Key, Plan] = {}
        for entry in plan.get("listeners", ()):
            is_node_port = entry["address"] == ANY_IPV4
            for address in self._node_port_addresses(entry["port"]) if is_node_port else [entry["address"]]:
                listeners[entry["router"], address, entry["port"]] = {**entry, "address": address}
        for key in self._ports.keys() - listeners.keys():
            self._release(key)
        on_host = {*host_addresses, LOCALHOST}
        self._borrowed = {key for key in listeners if key[1] in on_host and _service_of(key) == INGRESS_SERVICE}
        self._errors = {key: cause for key, cause in self._errors.items() if key in listeners}
        for key in sorted(listeners.keys() - self._ports.keys()):
            try:
                self._ports[key] = self._redirects.claim(key, key[1], key[2], borrow=key in self._borrowed)
            except OSError as err:
                self._report_listener(key, err.strerror or str(err))
            else:
                if key in self._errors:
                    self._report_listener(key, "")
        assigned = [
            {**entry, "port": self._ports[key], **self._bind_entry(key[1])}
            for key, entry in listeners.items()
            if key in self._ports
        ]
        return {**plan, "listeners": assigned}

    def _bind_entry(self, address: str) -> Plan:
        real = self._redirects.to_bind(address)
        return {} if real == address else {"bind": real}

    def bound_ports(self) -> Mapping[Key, int]:
        """Return the port that the server binds for each listener."""
        return self._ports

    def on_unavailable(self, router: str, address: str, cause: str) -> None:
        """Handle the HTTP server's report that it cannot listen on ``address``. An empty ``cause`` means recovery."""
        for key, port in list(self._ports.items()):
            host = self._redirects.to_bind(key[1])
            if key[0] == router and address in (host_port(host, port), f"{host}:{port}"):
                if port == key[2]:
                    self._report_listener(key, cause)
                elif cause:  # a program took the port after it was chosen; the next plan has another
                    self._release(key)

    def failures(self) -> list[ListenerStatus]:
        """Return the listeners that are not open."""
        statuses = []
        for key, cause in self._errors.items():
            namespace, _, name = _service_of(key).partition("/")
            _, address, port = key
            role = "NodePort" if address == ANY_IPV4 else "ExternalIP"  # other addresses have no conflicts
            listener = Listener(namespace, name, "", "TCP", address, port, role)
            statuses.append(ListenerStatus(listener, f"cannot listen on {host_port(address, port)}: {cause}"))
        return statuses

    def _release(self, key: Key) -> None:
        del self._ports[key]
        self._redirects.release(key)

    def _report_listener(self, key: Key, cause: str) -> None:
        if key not in self._borrowed:
            self._errors.pop(key, None)
            self._errors |= {key: cause} if cause else {}
            self._report(_service_of(key), ("TCP", key[1], key[2]), cause)


def _service_of(key: Key) -> str:
    return key[0].rpartition(":")[0]
