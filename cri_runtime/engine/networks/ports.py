"""Published ports: validation, and the allocation and reservation of host ports.

The kernel translates the connections (``cri_runtime/network/hostports.py``). While the engine runs, it also keeps a
socket bound to each port, so that no other program binds a port whose connections it would never receive.
"""

import errno
import re
import socket
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

from cri_runtime.engine.errors import BadRequest, EngineError
from cri_runtime.engine.model.record import Port
from cri_runtime.engine.model.settings import parse_port
from cri_runtime.engine.model.translate import PROTOCOLS
from cri_runtime.engine.networks.definition import try_parse
from cri_runtime.network import hostports
from cri_runtime.network.hostports import HostPort
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.port_holder import find_holder

ANYWHERE = "0.0.0.0"
TRIES = 100
"""How many times to request a free port from the kernel, which does not know which ports are published."""
SOCKETS_MAX = 32
"""How many sockets are kept for one container. A port range would otherwise exhaust the file descriptors."""


def to_host_port(port: Port) -> HostPort:
    """Convert a port to its entry in the kernel's maps, without the target. Pure."""
    return HostPort(hostports.PROTOCOLS[PROTOCOLS.index(port.protocol)], port.host_port, 0, port.host_ip, "")


class PortAllocated(EngineError):
    """Another container or a pod has published ``port``."""

    def __init__(self, port: Port) -> None:
        super().__init__(f"Bind for {port.host_ip or ANYWHERE}:{port.host_port} failed: port is already allocated")
        self.port = port


def exposed(names: Iterable[str] | None) -> list[Port]:
    """Parse ports such as ``80`` or ``53/udp``, and sort them. Pure. Raises BadRequest."""
    return [Port(number, 0, "", protocol) for number, protocol in sorted(set(map(parse_port, names or ())))]


def _numbers(text: str) -> range:
    """The numbers of ``PORT`` or ``FIRST-LAST``; none for an empty text and for 0."""
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text or "0")
    if not match or not int(match[1]) <= int(match[2] or match[1]) < 1 << 16:
        raise BadRequest(f'invalid port specification: "{text}"')
    return range(int(match[1]) or 1, int(match[2] or match[1]) + 1)


def requested_ports(config: dict[str, Any], host: dict[str, Any], default_ip: str = "") -> list[tuple[Port, range]]:
    """The ports that a container publishes, each with its acceptable host ports. An empty range means any port.

    Pure. Raises BadRequest.
    """
    requests: list[tuple[Port, range]] = []
    for name, bindings in (host.get("PortBindings") or {}).items():
        for binding in bindings or [{}]:
            text, choice = binding.get("HostIp") or default_ip or ANYWHERE, _numbers(binding.get("HostPort", ""))
            address = try_parse(ip_address, text)
            if address is None or (address.version == 6 and not address.is_unspecified):
                raise BadRequest(f'invalid host IP "{text}": ports are published on IPv4 addresses')
            host_ip = "" if address.is_unspecified else text
            requests += [(replace(port, host_ip=host_ip), choice) for port in exposed([name])]
    if host.get("PublishAllPorts"):
        named = {port.inside for port, _ in requests}
        rest = [port for port in exposed(config.get("ExposedPorts")) if port.inside not in named]
        requests += [(replace(port, host_ip="" if default_ip == ANYWHERE else default_ip), range(0)) for port in rest]
    # 0.0.0.0 and :: are equivalent here. Fixed host ports come first, so that other bindings cannot take them.
    return sorted(dict.fromkeys(requests), key=lambda entry: len(entry[1]) != 1)


class Reservations:
    """The bound sockets of each container's published ports."""

    def __init__(self) -> None:
        self._held: dict[str, dict[Port, socket.socket | None]] = {}
        self._kernel: Netlink | None = None  # kept open, because closing takes the kernel about 10 ms

    def choose(self, owner: str, requests: list[tuple[Port, range]]) -> list[Port]:
        """Reserve a host port for each request. On PortAllocated or EngineError, nothing is reserved."""
        self.release(owner)
        if not requests:
            return []
        self._kernel = self._kernel or Netlink(NETLINK_NETFILTER)
        taken: dict[int, list[HostPort]] = {}
        for mapping in (
            *hostports.list_host_ports(self._kernel),
            *(to_host_port(port) for reserved in self._held.values() for port in reserved),
        ):
            taken.setdefault(mapping.host_port, []).append(mapping)
        held = self._held[owner] = {}
        try:
            for port, choice in requests:
                chosen, bound = _first_free(port, choice or [0] * TRIES, taken)
                if bound and len(held) >= SOCKETS_MAX:
                    bound.close()
                held[chosen] = bound
                taken.setdefault(chosen.host_port, []).append(to_host_port(chosen))
        except EngineError:
            self.release(owner)
            raise
        return list(held)

    def restore(self, owner: str, ports: Iterable[Port]) -> None:
        """Reserve the ports that a previous engine published, as far as possible."""
        held = self._held[owner] = dict.fromkeys(ports)
        for port in list(held)[:SOCKETS_MAX]:
            with suppress(EngineError):
                held[port] = _bind(port)

    def holder(self, port: Port) -> str:
        """The owner of the reservation that collides with ``port``; empty if there is none."""
        owners = (
            owner
            for owner, held in self._held.items()
            if any(map(to_host_port(port).collides, map(to_host_port, held)))
        )
        return next(owners, "")

    def release(self, owner: str) -> None:
        """Release the ports of ``owner``, if it has any."""
        for bound in filter(None, self._held.pop(owner, {}).values()):
            bound.close()


def _first_free(
    port: Port, choice: Iterable[int], taken: dict[int, list[HostPort]]
) -> tuple[Port, socket.socket | None]:
    def is_taken(candidate: Port) -> bool:
        return any(other.collides(to_host_port(candidate)) for other in taken.get(candidate.host_port, ()))

    failure = EngineError()
    for number in choice:
        candidate = replace(port, host_port=number)
        try:
            if is_taken(candidate):
                raise PortAllocated(candidate)
            if port.protocol == "sctp" and number:
                return candidate, None
            bound = _bind(candidate)
            candidate = replace(port, host_port=bound.getsockname()[1])
            if not is_taken(candidate):
                return candidate, bound
            bound.close()
            raise PortAllocated(candidate)
        except EngineError as err:
            failure = err
    raise failure


def _bind(port: Port) -> socket.socket:
    """Bind a socket that reserves the port. Raises EngineError."""
    try:
        with ExitStack() as stack:
            kind = socket.SOCK_DGRAM if port.protocol == "udp" else socket.SOCK_STREAM
            bound = stack.enter_context(socket.socket(socket.AF_INET, kind))
            # Connections in TIME_WAIT must not block this bind, but this socket must block the binds of others.
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            bound.bind((port.host_ip, port.host_port))
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, False)
            stack.pop_all()
    except OSError as err:
        address = f"{port.host_ip or ANYWHERE}:{port.host_port}/{port.protocol}"
        message = f"failed to bind host port {address}: {str(err.strerror).lower()}"
        protocol = to_host_port(port).protocol
        if err.errno == errno.EADDRINUSE and (
            holder := find_holder(protocol, port.host_ip or ANYWHERE, port.host_port)
        ):
            message += f" by {holder.name}: publish another port, or {holder.remedy}"
        raise EngineError(message) from err
    return bound
