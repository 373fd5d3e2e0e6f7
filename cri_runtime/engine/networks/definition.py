"""The definition of a network: its create request, validation, subnet allocation and stored record.

This module is pure (it does no I/O).
"""

import hashlib
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any, TypedDict, cast

from knarr.containers.kind import NETWORK as KIND_NETWORK
from knarr.cri_runtime.engine.errors import BadRequest, Forbidden, NotFound, Unsupported
from knarr.cri_runtime.engine.model.request_types import NetworkCreate
from knarr.cri_runtime.linux.links import Prefix
from knarr.cri_runtime.network.types import Subnet, UserNetwork

BRIDGE = "bridge"
CLUSTER = "knarr"
HOST = "host"
NONE = "none"
PREDEFINED = {BRIDGE: "bridge", CLUSTER: "bridge", HOST: "host", NONE: "null"}
"""The networks that always exist, and their drivers."""
POD_NETWORKS = (BRIDGE, CLUSTER)
"""The Docker network names that refer to the pod network. The "knarr" network adds DNS for containers and Services."""

NAME = "com.docker.network.bridge.name"
MTU = "com.docker.network.driver.mtu"
ICC = "com.docker.network.bridge.enable_icc"
MASQUERADE = "com.docker.network.bridge.enable_ip_masquerade"
HOST_BINDING = "com.docker.network.bridge.host_binding_ipv4"
OPTIONS = (NAME, MTU, ICC, MASQUERADE, HOST_BINDING)
"""The driver options that are implemented."""
_GATEWAY_MODES = ("com.docker.network.bridge.gateway_mode_ipv4", "com.docker.network.bridge.gateway_mode_ipv6")
RESTRICTIONS = {
    **dict.fromkeys(_GATEWAY_MODES, ("nat", "nat-unprotected")),
    "com.docker.network.bridge.inhibit_ipv4": ("0", "f", "false"),
}
"""Maps unsupported driver options that can restrict access to the values that are safe to ignore."""
BOOLEANS = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
SWARM_ONLY = (
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm '
    "and try again."
)
_parse_subnet = lru_cache(4096)(ip_network)
"""The subnets of all networks are needed for every new network."""


class Pool(TypedDict, total=False):
    """A network's address pool. After the network is created, Subnet and Gateway are always set."""

    Subnet: str
    IPRange: str
    Gateway: str
    AuxiliaryAddresses: dict[str, str]


@dataclass(eq=False)
class Network:
    """The stored definition of a Docker network."""

    id: str
    name: str
    created_at: int = 0
    pools: list[Pool] = field(default_factory=list)
    """The IPv4 subnet, optionally followed by an IPv6 subnet."""
    automatic: list[int] = field(default_factory=list)
    """The IP versions (4 or 6) for which the engine picks the subnet. The subnet of an unused network may change."""
    is_internal: bool = False
    is_attachable: bool = False
    options: dict[str, str] = field(default_factory=dict)
    ipam_options: dict[str, str] | None = None
    labels: dict[str, str] = field(default_factory=dict)

    @property
    def is_predefined(self) -> bool:
        """Whether this is a built-in network, such as "bridge" or "host"."""
        return self.name in PREDEFINED

    @property
    def driver(self) -> str:
        """The name of the Docker network driver."""
        return PREDEFINED.get(self.name, "bridge")

    @property
    def bridge(self) -> str:
        """The name of the network's Linux bridge device."""
        return self.options.get(NAME) or f"br-{self.id[:12]}"

    @property
    def mtu(self) -> int:
        """The network's MTU, or 0 to use the MTU of the host's default route."""
        return int(self.options.get(MTU, 0))

    @property
    def subnets(self) -> list[Prefix]:
        """The subnet of each pool."""
        return [_parse_subnet(pool["Subnet"]) for pool in self.pools]

    @property
    def kernel(self) -> UserNetwork:
        """The subnets and firewall settings for the network's bridge."""
        subnets = (
            Subnet(pool["Subnet"], pool["Gateway"], pool.get("IPRange", ""), tuple(_auxiliary(pool)))
            for pool in self.pools
        )
        has_icc, masquerades = (BOOLEANS[self.options.get(name, "1").lower()] for name in (ICC, MASQUERADE))
        return UserNetwork(
            tuple(subnets), self.is_internal, has_icc, masquerades, admits_clusters=self.name == KIND_NETWORK
        )


def predefined(name: str) -> Network:
    """Return the built-in network with the given name. Its subnet is not filled in."""
    return Network(hashlib.sha256(name.encode()).hexdigest(), name)


def from_request(request: NetworkCreate, id: str, now_ns: int) -> Network:
    """Create a Network from a request, including its explicit subnets. Raises EngineError."""
    _check_kind(request)
    options = request["Options"] or {}
    for name, value in options.items():
        if not _is_valid_option(name, value):
            raise BadRequest(f'invalid value for the option {name}: "{value}"')
        if name in RESTRICTIONS and value.lower() not in RESTRICTIONS[name]:
            raise Unsupported(f"the option {name}={value} cannot be enforced: use --internal to isolate a network")
    requested = [
        cast(Pool, {name: value for name, value in pool.items() if value}) for pool in request["IPAM"]["Config"] or ()
    ]
    if errors := [error for pool in requested if pool for error in _pool_errors(pool)]:
        raise BadRequest(f"invalid network config:\n{join_errors(errors)}")
    pools = []
    automatic = []
    for version in (4, 6) if request["EnableIPv6"] else (4,):
        match [pool for pool in requested if pool and ip_network(pool["Subnet"]).version == version]:
            case []:
                automatic.append(version)
            case [pool]:
                pools.append(with_gateway(pool))
            case _:
                raise Forbidden("bridge driver doesn't support multiple subnets")
    network = Network(id, request["Name"], now_ns, pools, automatic, request["Internal"], request["Attachable"])
    network.options = options
    network.labels = request["Labels"] or {}
    network.ipam_options = request["IPAM"]["Options"]
    return network


def unsupported_settings(request: NetworkCreate) -> Iterator[str]:
    """Yield a description of each network setting that the engine ignores, for use in warnings."""
    for name, value in (request["Options"] or {}).items():
        if name not in OPTIONS and not (name in _GATEWAY_MODES and value == "nat"):
            yield f"The option {name}"
    for name in request["IPAM"]["Options"] or ():
        yield f"The IPAM option {name}"
    for pool in request["IPAM"]["Config"] or ():
        if ":" in pool["Subnet"] and not request["EnableIPv6"]:
            yield f"The subnet {pool['Subnet']} without EnableIPv6"
    if request["Scope"] not in ("", "local"):
        yield f"The scope {request['Scope']}"


def join_errors(errors: Sequence[str]) -> str:
    """Join several errors into one message, as Docker does."""
    return errors[0] if len(errors) == 1 else "\n".join(f"* {error}" for error in errors)


def _check_kind(request: NetworkCreate) -> None:
    name = request["Name"]
    driver = request["Driver"] or "bridge"
    ipam = request["IPAM"]["Driver"] or "default"
    if name in PREDEFINED or name == "default":
        raise Forbidden(f"operation is not permitted on predefined {name} network ")
    if not name.strip():
        raise BadRequest(f"invalid name: {name}")
    if driver in ("host", "null"):
        raise Forbidden(f'only one instance of "{driver}" network is allowed')
    if driver == "overlay" or request["Scope"] == "swarm" or request["Ingress"]:
        raise Forbidden(SWARM_ONLY)
    if driver in ("macvlan", "ipvlan") or request["ConfigOnly"] or request["ConfigFrom"]["Network"]:
        raise Unsupported("macvlan, ipvlan and configuration networks are not supported: use the driver bridge")
    if driver != "bridge" or ipam != "default":
        raise NotFound(f'plugin "{ipam if driver == "bridge" else driver}" not found')
    if request["EnableIPv4"] is False:
        raise Unsupported("a network without IPv4 is not supported: --ipv6 gives it both kinds of addresses")


def _is_valid_option(name: str, value: str) -> bool:
    """Return whether a driver option has a valid value. As in Docker, unknown options accept any value."""
    if name == NAME:
        return re.fullmatch(r"(\w[\w.-]{0,14})?", value, re.ASCII) is not None
    if name == MTU:
        return re.fullmatch(r"[0-9]{1,5}", value) is not None and int(value) < 1 << 16
    if name == HOST_BINDING:
        return isinstance(try_parse(ip_address, value), IPv4Address)
    return name not in (ICC, MASQUERADE) or value.lower() in BOOLEANS


def try_parse(parse: Callable[..., Any], text: str, **options: bool) -> Any:
    """Parse ``text`` with ``ip_address`` or ``ip_network``, and return None if it is invalid."""
    try:
        return None if "%" in text else parse(text, **options)
    except ValueError:
        return None


def _pool_errors(pool: Pool) -> Iterator[str]:
    text = pool.get("Subnet", "")
    subnet = try_parse(ip_network, text, strict=False) if "/" in text else None
    if subnet is None:
        yield f"invalid subnet {text}: invalid CIDR block notation"
        return
    if try_parse(ip_network, text) is None:
        yield f"invalid subnet {text}: it should be {subnet}"
    if subnet.num_addresses < 4 or subnet.prefixlen < 8 or subnet.is_loopback or subnet.is_multicast:
        yield f"invalid subnet {text}: it needs a prefix of 8 bits or more, and at least 4 unicast addresses"
    elif subnet.network_address.is_unspecified:
        yield f"invalid subnet {text}: a size alone is not supported: specify an address too, or omit the subnet"
    part = None
    if dynamic := pool.get("IPRange"):
        part = try_parse(ip_network, dynamic)
        if part is None or part.version != subnet.version or not part.subnet_of(subnet):
            yield f"invalid ip-range {dynamic}: parent subnet {text} doesn't contain ip-range"
    named = {f"gateway {pool['Gateway']}": pool["Gateway"]} if "Gateway" in pool else {}
    named |= {f"auxiliary address {name}": value for name, value in pool.get("AuxiliaryAddresses", {}).items()}
    used = {subnet[0], subnet[-1]} if subnet.version == 4 else set()
    for label, value in named.items():
        if (address := try_parse(ip_address, value)) is None or address not in subnet:
            yield f"invalid {label}: parent subnet {text} doesn't contain this address"
        elif address in used and (not part or address in part or label.startswith("gateway")):
            yield f"invalid {label}: Address already in use: choose another address inside {text}"
        used.add(address)


def _auxiliary(pool: Pool) -> list[str]:
    return list(pool.get("AuxiliaryAddresses", {}).values())


def with_gateway(pool: Pool) -> Pool:
    """Return the pool with its gateway set, defaulting to the subnet's first unreserved address."""
    subnet = ip_network(pool["Subnet"])
    reserved = set(map(ip_address, _auxiliary(pool)))
    first = next((address for address in subnet.hosts() if address not in reserved), subnet[1])
    return pool | {"Gateway": pool.get("Gateway", str(first))}


def free_subnet(version: int, id: str, used: Sequence[Prefix]) -> Prefix:
    """The first of Docker's default subnets that overlaps none of ``used``. Raises NotFound.

    172.17.0.0/16 is left free for Docker's default bridge on this host. For IPv6, the network's ``id`` determines a
    unique local range (RFC 4193).
    """
    candidates: list[Prefix] = [IPv6Network((int(f"fd{id[:10]}", 16) << 80, 64))]
    if version == 4:
        candidates = [IPv4Network(f"172.{number}.0.0/16") for number in range(18, 32)]
        candidates += IPv4Network("192.168.0.0/16").subnets(new_prefix=20)
    for candidate in candidates:
        if overlap(candidate, used) is None:
            return candidate
    raise NotFound(
        "all predefined address pools have been fully subnetted, or overlap the host's routes: "
        "remove networks, or specify --subnet"
    )


def overlap(subnet: Prefix, others: Sequence[Prefix]) -> Prefix | None:
    """The first of ``others`` that shares addresses with ``subnet``."""
    first, last = int(subnet.network_address), int(subnet.broadcast_address)
    for other in others:  # comparing numbers is several times as fast as ``overlaps``
        if (
            int(other.network_address) <= last
            and first <= int(other.broadcast_address)
            and other.version == subnet.version
        ):
            return other
    return None
