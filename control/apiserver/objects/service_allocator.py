"""Allocate cluster IPs and node ports for Services. The caller supplies the values that are already in use.

The search starts at a random offset, so that a deleted Service's address is not reused immediately.
"""

import ipaddress
import random
from collections.abc import Callable, Container, Iterator, Sequence

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.errors import Cause, InternalError
from knarr.control.api.validation.service import HEADLESS, NODE_PORTS, needs_health_port, validate_addresses
from knarr.protos.k8s.core_v1_pb2 import Service, ServiceSpec

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

NODE_PORT_RANGE = range(30000, 32768)
FAMILIES = {"IPv4": 4, "IPv6": 6}
FAMILY_FIELDS = ("ipFamilyPolicy", "ipFamilies", "clusterIPs")
NO_DUAL_STACK = "this cluster is not configured for dual-stack services"
MANAGER, ALLOCATOR_NAME = "ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io"
"""The label key and value that mark an IPAddress as allocated to a Service."""


class NotAvailable(Exception):
    """Raised when an IP address or port cannot be allocated. ``cause`` identifies the field."""

    def __init__(self, cause: Cause, *others: Cause) -> None:
        super().__init__(cause.message)
        self.cause = cause
        self.causes = [cause, *others]


Claim = str | tuple[str, int]
"""A cluster IP, or the protocol and number of a node port."""


def claims_of(service: Service | None) -> set[Claim]:
    """Return the cluster IPs and node ports that a Service occupies."""
    if service is None:
        return set()
    spec = service.spec
    ports = [*((port.protocol, port.nodePort) for port in spec.ports), ("TCP", spec.healthCheckNodePort)]
    return {*({spec.clusterIP, *spec.clusterIPs} - {"", HEADLESS}), *(port for port in ports if port[1])}


class _Taken:
    """The IPs and node ports that other Services use or that this request has already allocated.

    The ``own`` attribute separately holds the Service's values from before the request.
    """

    def __init__(self, others: Container[Claim], own: set[Claim]) -> None:
        self._others = others
        self.own = own
        self.given = set[Claim]()

    def __contains__(self, claim: Claim) -> bool:
        check_budget()
        return claim in self.given or claim in self._others


class Allocator:
    """Allocates cluster IPs from a service CIDR, and node ports from a port range.

    ``choose(n)`` picks the offset in [0, n) at which a search starts. The ``more`` attribute lists additional CIDRs,
    which are used when the main CIDR is full or a Service requests a specific address.
    """

    def __init__(
        self, cidr: str, choose: Callable[[int], int] = random.randrange, node_ports: range = NODE_PORT_RANGE
    ) -> None:
        self._node_ports = node_ports
        self.network = ipaddress.ip_network(cidr)
        self._choose = choose
        self.more: Sequence[Network] = ()
        if _size(self.network) < 1:
            raise ValueError(f"the service range {cidr} has no usable address: use a larger one, such as 10.96.0.0/16")

    @property
    def first(self) -> str:
        """The first address of the service CIDR, which is reserved for the ``kubernetes`` Service."""
        return str(self.network[1])

    def allocate(self, service: Service, others: Container[Claim], old: Service | None = None) -> None:
        """Fill in the cluster IP and node ports that ``service`` needs.

        ``others`` contains the values that other Services use. On update, values are kept from ``old`` unless the
        request changes them. Raises NotAvailable if a requested value cannot be used, and InternalError if a range is
        full.
        """
        if old is not None:
            _inherit(service, old)
        if service.spec.type == "ExternalName" and (old is None or old.spec.type == "ExternalName"):
            if service.spec.clusterIP and not service.spec.clusterIPs:
                service.spec.clusterIPs.append(service.spec.clusterIP)
            return  # validation refuses any address
        taken = _Taken(others, claims_of(old))
        self._allocate_ip(service, taken, old.spec if old is not None else ServiceSpec())
        self._allocate_node_ports(service, taken)
        self._allocate_health_port(service, taken)

    def _allocate_ip(self, service: Service, taken: _Taken, before: ServiceSpec) -> None:
        spec = service.spec
        if spec.type == "ExternalName":
            for name in ("clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"):
                spec.ClearField(name)
            return
        _check_requested_addresses(spec, before)
        is_free_form = spec.clusterIP == HEADLESS and not spec.selector  # its endpoints are the user's, of any family
        default_policy = "RequireDualStack" if is_free_form else "SingleStack"
        is_inherited = is_free_form or before.ipFamilyPolicy != "RequireDualStack"
        if not spec.HasField("ipFamilyPolicy"):
            spec.ipFamilyPolicy = (is_inherited and before.ipFamilyPolicy) or default_policy
        was_free_form = before.clusterIP == spec.clusterIP == HEADLESS and not before.selector
        has_new_families = any(getattr(spec, name) != getattr(before, name) for name in FAMILY_FIELDS)
        if not is_free_form and (was_free_form or has_new_families):
            self._check_families(spec)
        if not spec.ipFamilies:
            spec.ipFamilies.append(f"IPv{_version(spec.clusterIP, self.network.version)}")
        if is_free_form and spec.ipFamilyPolicy != "SingleStack" and len(spec.ipFamilies) == 1:
            spec.ipFamilies.append("IPv6" if spec.ipFamilies[0] == "IPv4" else "IPv4")
        if not spec.clusterIP:
            spec.clusterIP = self._free_ip(taken, FAMILIES.get(spec.ipFamilies[0], self.network.version))
        elif spec.clusterIP != HEADLESS and not before.clusterIP:  # validation refuses a change
            self._check_ip(spec.clusterIP, taken)
        if not spec.clusterIPs:
            spec.clusterIPs.append(spec.clusterIP)

    def _check_families(self, spec: ServiceSpec) -> None:
        """Require a single IP family for which the cluster has a range. Validation checks the syntax."""
        if spec.ipFamilyPolicy == "RequireDualStack":
            raise _not_available("spec.ipFamilyPolicy", spec.ipFamilyPolicy, NO_DUAL_STACK)
        for label, values in (("IP families", spec.ipFamilies), ("cluster IPs", spec.clusterIPs)):
            if spec.ipFamilyPolicy == "SingleStack" and len({*values}) == 2:
                message = f"must be 'RequireDualStack' or 'PreferDualStack' when multiple {label} are specified"
                raise _not_available("spec.ipFamilyPolicy", spec.ipFamilyPolicy, message)
        versions = {network.version for network in (self.network, *self.more)}
        for index, family in enumerate(spec.ipFamilies):
            is_explicit = index == 0 and spec.clusterIP not in ("", HEADLESS)
            if family in FAMILIES and FAMILIES[family] not in versions and not is_explicit:
                raise _not_available(f"spec.ipFamilies[{index}]", family, "not configured on this cluster")
        for name, values in (("ipFamilies", spec.ipFamilies), ("clusterIPs", spec.clusterIPs)):
            if len({*values}) == 2 and HEADLESS not in values:
                raise _not_available(f"spec.{name}[1]", values[1], NO_DUAL_STACK)

    def _check_ip(self, text: str, taken: _Taken) -> None:
        try:
            ip = ipaddress.ip_address(text)
        except ValueError:
            return  # validation reports it with a better message
        ranges = (self.network, *self.more)
        if not any(ip in network for network in ranges):
            description = f"range {self.network}" if len(ranges) == 1 else f"ranges {', '.join(map(str, ranges))}"
            raise _not_available("spec.clusterIP", text, f"the provided IP is not in the service {description}")
        if text in taken:
            raise _not_available("spec.clusterIP", text, "provided IP is already allocated")

    def _free_ip(self, taken: _Taken, version: int) -> str:
        for network in (candidate for candidate in (self.network, *self.more) if candidate.version == version):
            for offset in _wrap_around(self._choose(_size(network)), _size(network)):
                ip = str(network[1 + offset])
                if ip not in taken and ip != self.first:
                    return ip
        raise InternalError(
            f"the service range {self.network} is full: delete services, or create a ServiceCIDR with more addresses"
        )

    def _allocate_node_ports(self, service: Service, taken: _Taken) -> None:
        needs_ports = _wants_node_ports(service)
        for index, port in enumerate(service.spec.ports):
            claim = (port.protocol, port.nodePort)
            if port.nodePort and service.spec.type not in NODE_PORTS:
                continue  # validation refuses it
            if port.nodePort and claim not in taken.own:
                self._check_node_port(f"spec.ports[{index}].nodePort", claim, taken)
            elif not port.nodePort and needs_ports:
                # A port that is served over TCP and UDP gets one number for both.
                shared = next((other.nodePort for other in service.spec.ports if other.port == port.port), 0)
                is_free = shared and (port.protocol, shared) not in taken
                port.nodePort = shared if is_free else self._free_node_port(port.protocol, taken)
            if port.nodePort:
                taken.given.add((port.protocol, port.nodePort))

    def _check_node_port(self, path: str, claim: tuple[str, int], taken: _Taken) -> None:
        if claim[1] not in self._node_ports:
            first, last = self._node_ports[0], self._node_ports[-1]
            raise _not_available(
                path, claim[1], f"provided port is not in the valid range. The range of valid ports is {first}-{last}"
            )
        if claim in taken:
            raise _not_available(path, claim[1], "provided port is already allocated")

    def _allocate_health_port(self, service: Service, taken: _Taken) -> None:
        """Allocate the port at which load balancers check whether a node has a pod of the service."""
        spec = service.spec
        claim = ("TCP", spec.healthCheckNodePort)
        if not needs_health_port(service):
            return  # validation rejects a requested port
        if not spec.healthCheckNodePort:
            spec.healthCheckNodePort = self._free_node_port("TCP", taken)
        elif claim not in taken.own:
            self._check_node_port("spec.healthCheckNodePort", claim, taken)

    def _free_node_port(self, protocol: str, taken: _Taken) -> int:
        for offset in _wrap_around(self._choose(len(self._node_ports)), len(self._node_ports)):
            claim = (protocol, self._node_ports[offset])
            if claim not in taken and claim not in taken.own:
                return claim[1]
        raise InternalError("all node ports are taken: delete services of type NodePort or LoadBalancer")


def _check_requested_addresses(spec: ServiceSpec, before: ServiceSpec) -> None:
    """Derive ``clusterIPs`` if the client has set only ``clusterIP``, and validate both. Raises NotAvailable."""
    if spec.clusterIP and (
        not spec.clusterIPs or (spec.clusterIP != before.clusterIP and spec.clusterIPs == before.clusterIPs)
    ):
        spec.clusterIPs[:] = [spec.clusterIP]
    errors = FieldErrors()
    validate_addresses(spec, errors)
    if errors.causes and any(getattr(spec, name) != getattr(before, name) for name in FAMILY_FIELDS):
        raise NotAvailable(*errors.causes)


def _size(network: Network) -> int:
    """The number of usable addresses: all but the network address and, in IPv4, the broadcast address."""
    return network.num_addresses - (2 if network.version == 4 else 1)


def _version(ip: str, default: int) -> int:
    try:
        return ipaddress.ip_address(ip).version
    except ValueError:  # a headless service
        return default


def _wants_node_ports(service: Service) -> bool:
    spec = service.spec
    if spec.type == "LoadBalancer":
        return spec.allocateLoadBalancerNodePorts or not spec.HasField("allocateLoadBalancerNodePorts")
    return spec.type == "NodePort"


def _inherit(new: Service, old: Service) -> None:
    """Copy the IPs and node ports that an update omits from ``old``.

    Drop old node ports if the new type does not use them.
    """
    if not new.spec.clusterIP and old.spec.type != "ExternalName" and new.spec.type != "ExternalName":
        new.spec.clusterIP = old.spec.clusterIP
        new.spec.clusterIPs[:] = [*(new.spec.clusterIPs or old.spec.clusterIPs)]
    by_name = {port.name: port.nodePort for port in old.spec.ports}
    requested = {port.nodePort for port in new.spec.ports}
    for port in new.spec.ports:
        if new.spec.type not in NODE_PORTS:
            if port.nodePort in by_name.values() and old.spec.type in NODE_PORTS:
                port.ClearField("nodePort")
        elif not port.nodePort and by_name.get(port.name, 0) not in requested:
            port.nodePort = by_name[port.name]
    health_port = old.spec.healthCheckNodePort
    if needs_health_port(new):
        new.spec.healthCheckNodePort = new.spec.healthCheckNodePort or health_port
    elif new.spec.healthCheckNodePort == health_port:
        new.spec.ClearField("healthCheckNodePort")


def _wrap_around(start: int, count: int) -> Iterator[int]:
    """Yield 0..count-1 once each, starting at ``start`` and wrapping around."""
    yield from range(start, count)
    yield from range(start)


def _not_available(path: str, value: str | int, text: str) -> NotAvailable:
    formatted = f'"{value}"' if isinstance(value, str) else str(value)
    return NotAvailable(Cause("FieldValueInvalid", f"Invalid value: {formatted}: {text}", path))
