"""Published ports: validation, and the allocation and reservation of host ports.

The kernel translates the connections (``cri_runtime/network/hostports.py``). The engine keeps running while ports
are published, because it has a listening socket on each (``cri_runtime/network/reservation.py``).

The kernel cannot translate IPv6 to a container's IPv4 address, so the engine relays the connections to ``::1`` itself.
"""

import asyncio
import errno
import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from knarr.containers.port_users import find_pod, find_user
from knarr.cri_runtime.engine.errors import BadRequest, EngineError
from knarr.cri_runtime.engine.model.docker_types import Config, HostConfig, PortBinding
from knarr.cri_runtime.engine.model.record import Container, Port
from knarr.cri_runtime.engine.model.settings import parse_port
from knarr.cri_runtime.engine.model.translate import PROTOCOLS
from knarr.cri_runtime.engine.networks.definition import try_parse
from knarr.cri_runtime.network import hostports
from knarr.cri_runtime.network.hostports import HostPort
from knarr.cri_runtime.network.relay import Hop, Relay, Side
from knarr.cri_runtime.network.reservation import SOCKETS_MAX, ReservedPort
from knarr.formats.go_json import zero_value
from knarr.linux import host_access
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.linux.port_holder import Holder, find_holder, servers

ANYWHERE = "0.0.0.0"
IPV6_LOOPBACK = "::1"
FORWARDER_REPORT = "logs/outside.json"
"""The file in the state directory in which a rootless cluster's port forwarder lists its ports."""
FORWARDER_S = 3.0
"""The maximum number of seconds that a container's start waits for the port forwarder."""
TRIES = 100
"""The maximum number of attempts to get a random host port, since the kernel may pick an already published port."""


def to_host_port(port: Port) -> HostPort:
    """Convert a published port to a ``HostPort`` without a destination, for conflict checks."""
    return HostPort(hostports.PROTOCOLS[PROTOCOLS.index(port.protocol)], port.host_port, 0, port.host_ip, "")


class PortAllocated(EngineError):
    """Another container or a pod has published ``port``."""

    def __init__(self, port: Port) -> None:
        super().__init__(f"Bind for {_format_address(port)} failed: port is already allocated")
        self.port = port


def find_other_user(endpoint: str, port: Port) -> Holder:
    """Find the holder of a host port that no container of this engine has published. Does blocking I/O."""
    key = to_host_port(port).endpoint
    return find_pod(endpoint, *key) or find_user(*key) or Holder("a pod or a container of another node")


def exposed(names: Iterable[str] | None) -> list[Port]:
    """Parse and sort ports such as ``80`` or ``53/udp``. Raises BadRequest."""
    return [Port(number, 0, "", protocol) for number, protocol in sorted(set(map(parse_port, names or ())))]


def _numbers(text: str) -> range:
    """Parse ``PORT`` or ``FIRST-LAST`` into a range. An empty string or "0" gives an empty range."""
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text or "0")
    if not match or not int(match[1]) <= int(match[2] or match[1]) < 1 << 16:
        raise BadRequest(f'invalid port specification: "{text}"')
    return range(int(match[1]) or 1, int(match[2] or match[1]) + 1)


def requested_ports(config: Config, host: HostConfig, default_ip: str = "") -> list[tuple[Port, range]]:
    """Return each port to publish with its range of acceptable host ports. Raises BadRequest.

    An empty range means that any host port will do.
    """
    requests: list[tuple[Port, range]] = []
    for name, bindings in (host.get("PortBindings") or {}).items():
        for binding in bindings or [zero_value(PortBinding)]:
            text = binding.get("HostIp") or default_ip or ANYWHERE
            choice = _numbers(binding.get("HostPort", ""))
            address = try_parse(ip_address, text)
            if address is None or (
                address.version == 6 and not (address.is_unspecified or str(address) == IPV6_LOOPBACK)
            ):
                raise BadRequest(f'invalid host IP "{text}": ports are published on IPv4 addresses and on ::1')
            host_ip = "" if address.is_unspecified else str(address)
            if host_ip == IPV6_LOOPBACK and name.endswith("/sctp"):
                raise BadRequest(f'invalid host IP "{text}": SCTP ports are published only on IPv4 addresses')
            requests += [(replace(port, host_ip=host_ip), choice) for port in exposed([name])]
    if host.get("PublishAllPorts"):
        named = {port.inside for port, _ in requests}
        rest = [port for port in exposed(config.get("ExposedPorts")) if port.inside not in named]
        requests += [(replace(port, host_ip="" if default_ip == ANYWHERE else default_ip), range(0)) for port in rest]
    # 0.0.0.0 and :: are equivalent here, and include ::1.
    unique = dict.fromkeys(requests)
    for port, choice in [*unique]:
        if not port.host_ip:
            unique.pop((replace(port, host_ip=IPV6_LOOPBACK), choice), None)
    # Fixed host ports come first, so that other bindings cannot take them.
    return sorted(unique, key=lambda entry: len(entry[1]) != 1)


def nat_ports(ports: Iterable[Port]) -> list[Port]:
    """Return the ports that are published through NAT, which excludes ports bound to ``::1``."""
    return [port for port in ports if port.host_ip != IPV6_LOOPBACK]


def shift_warnings(requests: Iterable[tuple[Port, range]], lowest: int) -> list[str]:
    """Return a warning if a requested host port is below ``lowest`` and will be published on a higher port."""
    if not (number := min((choice[0] for _, choice in requests if choice and choice[0] < lowest), default=0)):
        return []
    shifted = host_access.shift_port(number, lowest)
    return [f"Without root, host ports below {lowest} are shifted: {number} is published as {shifted}"]


async def wait_until_forwarded(container: Container, state_dir: Path) -> None:
    """Without root, wait until the port forwarder has noticed a container's ports, so that clients can connect at once.

    A forwarder that is down does not cause an error, because it opens the ports when it returns.
    """
    suffixes = {"tcp": "", "udp": "/udp"}
    relayed = (port for port in nat_ports(container.state.ports) if port.protocol in suffixes)
    expected = {f"{port.host_port}{suffixes[port.protocol]}" for port in relayed}
    if not (expected and host_access.is_forwarded()):
        return
    with suppress(OSError, ValueError):  # this includes the timeout
        async with asyncio.timeout(FORWARDER_S):
            while container.is_running:
                report = json.loads((state_dir / FORWARDER_REPORT).read_text())
                if expected <= {port["cluster"].rpartition(":")[2] for port in report["ports"]}:
                    return
                await asyncio.sleep(0.02)


class Reservations:
    """Reserves the host ports that containers publish, by keeping a socket bound to each port.

    ``hop_to(container_id, port)`` must return the route to a container's port, or raise OSError.
    """

    def __init__(self, hop_to: Callable[[str, Port], Hop]) -> None:
        self._hop_to = hop_to
        self._held: dict[str, dict[Port, ExitStack]] = {}
        self._kernel: Netlink | None = None  # kept open, because closing takes the kernel about 10 ms

    @property
    def is_listening(self) -> bool:
        """Whether any host port is currently reserved."""
        return any(self._held.values())

    def lowest_port(self) -> int:
        """Return the lowest port number that the engine can bind on the host. Raises OSError.

        If a container publishes a lower port, the engine adds 20000 to the number. For example, a rootless engine
        publishes port 80 as 20080.
        """
        return host_access.lowest_host_port()

    def choose(self, owner: str, requests: list[tuple[Port, range]], lowest: int = 0) -> list[Port]:
        """Reserve a host port for each request. Ports below ``lowest`` are replaced by unprivileged ports.

        Raises PortAllocated or EngineError, in which case nothing is reserved.
        """
        self.release(owner)
        if not requests:
            return []
        taken: dict[int, list[HostPort]] = {}
        for mapping in (
            *self._forwarded(),
            *(to_host_port(port) for reserved in self._held.values() for port in reserved),
        ):
            taken.setdefault(mapping.host_port, []).append(mapping)
        held = self._held[owner] = {}
        try:
            for port, choice in requests:
                numbers = (host_access.shift_port(number, lowest) for number in choice or [0] * TRIES)
                selected, sockets = _first_free(port, numbers, taken, partial(self._reserve, owner))
                if not self._keeps_sockets(selected, len(held)):
                    sockets.close()
                held[selected] = sockets
                taken.setdefault(selected.host_port, []).append(to_host_port(selected))
        except EngineError:
            self.release(owner)
            raise
        return list(held)

    def restore(self, owner: str, ports: Iterable[Port]) -> None:
        """Reserve the ports that a previous engine published, as far as possible."""
        held = self._held[owner] = {port: ExitStack() for port in ports}
        for index, port in enumerate(held):
            with suppress(EngineError):
                if self._keeps_sockets(port, index):
                    held[port] = self._reserve(owner, port)[1]

    def holder(self, port: Port) -> str:
        """Return the ID of the container whose published port conflicts with ``port``, or an empty string."""
        owners = (
            owner
            for owner, held in self._held.items()
            if any(map(to_host_port(port).collides, map(to_host_port, held)))
        )
        return next(owners, "")

    def release(self, owner: str) -> None:
        """Release the ports of ``owner``, if it has any."""
        for sockets in self._held.pop(owner, {}).values():
            sockets.close()

    def _forwarded(self) -> Iterable[HostPort]:
        """Return the host ports that nftables already forwards to a container, for all nodes on this host."""
        self._kernel = self._kernel or Netlink(NETLINK_NETFILTER)
        return hostports.list_host_ports(self._kernel)

    def _keeps_sockets(self, port: Port, index: int) -> bool:
        return index < SOCKETS_MAX or port.host_ip == IPV6_LOOPBACK

    def _open_ipv4(self, owner: str, port: Port, sockets: ExitStack) -> int:
        return _bind(port, sockets)

    def _reserve(self, owner: str, port: Port) -> tuple[Port, ExitStack]:
        """Bind sockets to a host port, letting the kernel pick the port if ``host_port`` is 0. Raises EngineError."""
        with ExitStack() as sockets:
            if port.host_ip != IPV6_LOOPBACK and not (port.protocol == "sctp" and port.host_port):
                with _bind_errors(port):
                    port = replace(port, host_port=self._open_ipv4(owner, port, sockets))
            if port.host_ip in ("", IPV6_LOOPBACK) and port.protocol != "sctp":
                # If the host has no IPv6, only a request for ::1 itself fails.
                tolerated = () if port.host_ip else (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
                with _bind_errors(replace(port, host_ip=IPV6_LOOPBACK), tolerated):
                    port = replace(port, host_port=self._relay(owner, port, sockets))
            return port, sockets.pop_all()

    def _relay(self, owner: str, port: Port, sockets: ExitStack, address: str = IPV6_LOOPBACK) -> int:
        """Relay a host port on ``address`` to the container, and return the host port's number. Raises OSError.

        The relay runs until ``sockets`` is closed.
        """
        relay = Relay(
            Side(),
            to_host_port(port).protocol,
            (address, port.host_port),
            lambda *_: self._hop_to(owner, port),
            resets=False,
        )
        sockets.callback(relay.close)
        return relay.endpoint[1]


def _first_free(
    port: Port,
    choice: Iterable[int],
    taken: dict[int, list[HostPort]],
    reserve: Callable[[Port], tuple[Port, ExitStack]],
) -> tuple[Port, ExitStack]:
    def is_taken(candidate: Port) -> bool:
        return any(other.collides(to_host_port(candidate)) for other in taken.get(candidate.host_port, ()))

    failure = EngineError()
    for number in choice:
        candidate = replace(port, host_port=number)
        try:
            if is_taken(candidate):
                raise PortAllocated(candidate)
            candidate, sockets = reserve(candidate)
            if not is_taken(candidate):
                return candidate, sockets
            sockets.close()
            raise PortAllocated(candidate)
        except EngineError as err:
            failure = err
    raise failure


def _bind(port: Port, sockets: ExitStack) -> int:
    """Reserve an IPv4 port until ``sockets`` closes, and return its number. Raises OSError."""
    protocol = to_host_port(port).protocol
    try:
        reserved = ReservedPort(protocol, port.host_ip, port.host_port)
    except OSError as err:
        if err.errno == errno.EADDRINUSE and _is_held_by_proxy(protocol, port.host_port):
            return port.host_port
        raise
    sockets.callback(reserved.close)
    return reserved.port


def _is_held_by_proxy(protocol: int, number: int) -> bool:
    """Return whether a port is bound only by knarr's localhost proxy, in which case a container may publish it."""
    if {server.address for server in servers(protocol) if server.port == number} != {"127.0.0.1"}:
        return False
    holder = find_holder(protocol, ANYWHERE, number)
    return holder is not None and holder.module == "knarr.proxy.worker"


@contextmanager
def _bind_errors(port: Port, tolerated: tuple[int, ...] = ()) -> Iterator[None]:
    """Turn an OSError into an EngineError, unless its errno is ``tolerated``."""
    try:
        yield
    except OSError as err:
        if err.errno in tolerated:
            return
        address = f"{_format_address(port)}/{port.protocol}"
        message = f"failed to bind host port {address}: {str(err.strerror).lower()}"
        protocol = to_host_port(port).protocol
        if err.errno == errno.EADDRINUSE and (
            holder := find_holder(protocol, port.host_ip or ANYWHERE, port.host_port)
        ):
            message += f" by {holder.name}: publish another port, or {holder.remedy}"
        raise EngineError(message) from err


def _format_address(port: Port) -> str:
    host = f"[{port.host_ip}]" if ":" in port.host_ip else port.host_ip or ANYWHERE
    return f"{host}:{port.host_port}"
