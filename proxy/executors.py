"""Decides which Service listeners the kernel handles, and which are left to the userspace proxy.

The userspace proxy (``userspace/dataplane.py``) listens on every Service address and supports every balancing feature.
The kernel's nftables rules (``kernel/table.py``) intercept connections before they reach the proxy, but support fewer
features.

The tables below are allowlists. A listener that uses an unlisted field or policy stays in userspace, so the kernel
never silently ignores a new feature.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields, replace
from typing import Any, Protocol

from knarr.linux.netlink import NetlinkError
from knarr.network import ranges
from knarr.network.ranges import Ranges
from knarr.proxy.kernel.client_groups import depends_on_client
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.planning.balancer import Backend, Policy
from knarr.proxy.planning.services import ANY_IPV4, Listener

log = logging.getLogger(__name__)

Capabilities = Mapping[str, Callable[[Any], bool]]
"""Maps each ``Listener`` field to a function that checks whether the kernel supports the field's value.

A field that is not listed is supported only with its default value.
"""


def _any_value(_value: object) -> bool:
    return True


KERNEL_POD_CAPABILITIES: Capabilities = {
    **dict.fromkeys(("namespace", "service", "port_name", "port", "role", "affinity_s"), _any_value),
    **dict.fromkeys(("differs", "sources", "pods_only", "guard"), _any_value),
    "protocol": lambda protocol: protocol in ("TCP", "UDP"),
    "address": lambda address: ":" not in address and address != ANY_IPV4,
    "policy": lambda policy: policy in (Policy.ROUND_ROBIN, Policy.RANDOM),
    "backends": bool,
}
KERNEL_EXTERNAL_CAPABILITIES: Capabilities = {
    **KERNEL_POD_CAPABILITIES,
    **dict.fromkeys(("from_outside", "backends", "node_pods"), _any_value),
    "address": lambda address: ":" not in address,
    # Only the kernel keeps the client's address. That matters more than least-connections, which becomes round-robin.
    "policy": lambda policy: policy in (Policy.ROUND_ROBIN, Policy.RANDOM, Policy.LEAST_CONNECTIONS),
}
KERNEL_BACKEND_FIELDS = frozenset({"address", "port", "pod", "node", "closed_to"})
GROUPED_SIZE_MAX = 2000
"""The limit on backends times client ranges if the backends depend on the client. The rules grow with that product."""


def kernel_supports(listener: Listener, pods: Ranges) -> bool:
    """Return whether nftables rules can handle this listener. ``pods`` holds the cluster's pod IP ranges."""
    capabilities = KERNEL_EXTERNAL_CAPABILITIES if listener.from_outside else KERNEL_POD_CAPABILITIES
    for field in fields(listener):
        value = getattr(listener, field.name)
        if not (capabilities[field.name](value) if field.name in capabilities else value == field.default):
            return False
    if depends_on_client(listener) and _grouped_size(listener) > GROUPED_SIZE_MAX:
        return False
    return all(
        # A pod may need another source address, or a firewall exception, to reach a backend that is not a pod.
        _is_supported(backend) and (listener.from_outside or ranges.contains(pods, ranges.number(backend.address)))
        for backend in listener.backends
    )


def _grouped_size(listener: Listener) -> int:
    backends = listener.backends
    spans = {span for backend in backends for span in backend.closed_to}
    # A backend that denies its own address splits a range, because a pod may always reach itself.
    splits = sum(ranges.contains(backend.closed_to, ranges.number(backend.address)) for backend in backends)
    return len(backends) * (len(spans) + splits + len(listener.sources))


def _is_supported(backend: Backend) -> bool:
    defaults = backend._field_defaults
    return all(getattr(backend, name) == defaults.get(name) for name in {*backend._fields} - KERNEL_BACKEND_FIELDS)


def _key_of(listener: Listener) -> tuple[bool, tuple[str, str, int]]:
    """Return the key that identifies a listener in the kernel, as (serves other hosts, listening address)."""
    return listener.from_outside and not listener.node_pods, listener.endpoint


class Executor(Protocol):
    """Forwards connections to backends."""

    def replace(self, service: str, listeners: Iterable[Listener]) -> None:
        """Set the listeners of the service ``namespace/name``."""


class Executors:
    """Distributes each Service's listeners between the userspace proxy and the kernel.

    Call :meth:`keep` to write the changes to the kernel.
    """

    def __init__(self, proxy: Executor, kernel: KernelTable) -> None:
        self.proxy = proxy
        self.kernel = kernel
        self._pods: Ranges = ()
        self._plans: dict[str, Sequence[Listener]] = {}
        self._owners: dict[tuple[bool, tuple[str, str, int]], str] = {}  # the kernel has one entry per address

    def replace(self, service: str, plan: Sequence[Listener]) -> None:
        """Set the listeners of a service."""
        for listener in self._plans.pop(service, ()):
            if self._owners.get(_key_of(listener)) == service:
                del self._owners[_key_of(listener)]
        if plan:
            self._plans[service] = plan
        divided = [
            replace(listener, by_kernel=True) if self._assign_to_kernel(service, listener) else listener
            for listener in plan
        ]
        self.kernel.replace(service, [listener for listener in divided if listener.by_kernel])
        self.proxy.replace(service, [item for item in divided if not (item.from_outside or item.pods_only)])

    def _assign_to_kernel(self, service: str, listener: Listener) -> bool:
        is_allowed = listener.from_outside or (self.kernel.serves_pods and bool(self.kernel.clients))
        return (
            is_allowed
            and kernel_supports(listener, self._pods)
            and self._owners.setdefault(_key_of(listener), service) == service
        )

    def place(self, clients: Sequence[str], others: Iterable[str]) -> None:
        """Set the pod CIDRs of this host (``clients``) and of the other hosts (``others``)."""
        before = self.kernel.clients, self._pods
        self.kernel.place(clients)
        self._pods = ranges.union(span for cidr in (*clients, *others) for span in ranges.network(cidr))
        if (self.kernel.clients, self._pods) != before:
            self._reassign()

    def keep(self) -> None:
        """Write pending changes to the kernel. If that fails, fall back to the userspace proxy for pod traffic."""
        try:
            self.kernel.keep()
        except NetlinkError as err:
            details = {"cause": f"cannot {err.filename}: {err.strerror}"}
            if self.kernel.serves_pods:
                log.warning("the kernel cannot balance services: the proxy serves all connections", extra=details)
                self.kernel.serves_pods = False
                self._reassign()
                self.keep()
            else:
                log.error("pods do not see the addresses of external clients", extra=details)

    def renew(self) -> None:
        """Write the kernel's table again, after another program flushed it."""
        if self.kernel.forget():
            self.keep()

    def _reassign(self) -> None:
        for service, plan in list(self._plans.items()):
            self.replace(service, plan)
