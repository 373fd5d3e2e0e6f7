"""A container's endpoints, one for each of its networks: their validation and their inspect output.

This module is pure (it does no I/O).
"""

import hashlib
import json
import re
from collections.abc import Iterator, Sequence
from ipaddress import ip_address

from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.model.docker_types import (
    Config,
    Endpoint,
    EndpointIPAMConfig,
    HostConfig,
    PortBinding,
)
from knarr.cri_runtime.engine.model.record import Container, Port
from knarr.cri_runtime.engine.model.response_types import Addresses, EndpointSettings, NetworkSettings
from knarr.cri_runtime.engine.networks.definition import BRIDGE, CLUSTER, HOST, NONE, Network, join_errors, try_parse
from knarr.cri_runtime.linux.links import Address, mac_of
from knarr.formats.go_json import decode, zero_value

IFNAME = "com.docker.network.endpoint.ifname"
SYSCTLS = "com.docker.network.endpoint.sysctls"
SYSCTL = re.compile(r"net\.(ipv4|ipv6)\.(conf|neigh)\.IFNAME\.(\w+)=(.+)", re.IGNORECASE)
HOST_GATEWAY = "host-gateway"
HOST_IS_FIXED = "container cannot be disconnected from host network or connected to host network"
IS_SHARED = (
    "container sharing network namespace with another container or host cannot be connected to any other network"
)


def normalize(container: Container) -> dict[str, Endpoint]:
    """Return a container's endpoints with defaults applied and the primary network first. Raises BadRequest."""
    if container.joined or container.config["NetworkDisabled"]:
        return {}
    requested = {BRIDGE if name == "default" else name: endpoint for name, endpoint in container.endpoints.items()}
    mode = container.host["NetworkMode"]
    first = {mode: zero_value(Endpoint)} if mode != BRIDGE or mode in requested or not requested else {}
    endpoints = {name: decode(endpoint, Endpoint, "EndpointsConfig") for name, endpoint in (first | requested).items()}
    main = next(iter(endpoints.values()))
    main["MacAddress"] = main["MacAddress"] or container.config["MacAddress"]
    return endpoints


def check_combination(names: Sequence[str]) -> None:
    """Raises BadRequest if a container cannot be in all these networks."""
    if HOST in names and len(names) > 1:
        raise BadRequest(IS_SHARED)
    if NONE in names and len(names) > 1:
        text = "one of the networks in private (none) mode"
        raise BadRequest(f"container cannot be connected to multiple networks with {text}")


def check_settings(container: Container) -> None:
    """Raise BadRequest if a container's network settings are invalid or conflict with its network mode."""
    config = container.config
    host = container.host
    _check_lines(config, host)
    for server in host["Dns"] or ():
        if " " in server or not try_parse(ip_address, server.partition("%")[0]):
            raise BadRequest(f'invalid DNS server "{server}": must be an IP address')
    for word in (*(host["DnsSearch"] or ()), *(host["DnsOptions"] or ())):
        if not re.fullmatch(r"\S*", word):
            raise BadRequest(f'invalid DNS search domain or option "{word}": must not contain whitespace')
    for name, address in extra_hosts(container):
        if not re.fullmatch(r"\S+", name) or not (address == HOST_GATEWAY or try_parse(ip_address, address)):
            raise BadRequest(f'invalid IP address in add-host: "{address}" for the name "{name}"')
    if host["NetworkMode"] == HOST and host["Links"]:
        raise BadRequest("conflicting options: host type networking can't be used with links")
    excluded = {
        "hostname and the network mode": config["Hostname"],
        "container type network can't be used with links": host["Links"],
        "dns and the network mode": host["Dns"],
        "custom host-to-IP mapping and the network mode": host["ExtraHosts"],
        "mac-address and the network mode": config["MacAddress"],
        "port publishing and the container type network mode": host["PortBindings"] or host["PublishAllPorts"],
        "port exposing and the container type network mode": config["ExposedPorts"],
    }
    for text, is_set in excluded.items():
        if container.joined and is_set:
            raise BadRequest(f"conflicting options: {text}")


def _check_lines(config: Config, host: HostConfig) -> None:
    """Raises BadRequest for text that could add a line to /etc/hostname, /etc/hosts or /etc/resolv.conf."""
    fields = {
        "hostname": [config["Hostname"]],
        "domain name": [config["Domainname"]],
        "DNS server": host["Dns"],
        "DNS search domain or option": [*(host["DnsSearch"] or ()), *(host["DnsOptions"] or ())],
        "add-host": host["ExtraHosts"],
        "link": host["Links"],
    }
    for label, texts in fields.items():
        for text in texts or ():
            if not text.isprintable():
                raise BadRequest(f"invalid {label} {json.dumps(text)}: remove line breaks and other control characters")


def check(endpoint: Endpoint, network: Network | None) -> None:
    """Raise BadRequest if an endpoint's settings are invalid, or incompatible with ``network`` (when given)."""
    if errors := [*_endpoint_errors(endpoint), *(_network_errors(endpoint, network) if network else ())]:
        raise BadRequest(f"invalid endpoint settings:\n{join_errors(errors)}")


def unsupported_options(endpoint: Endpoint) -> list[str]:
    """Return a description of each endpoint driver option that the engine ignores, for use in warnings."""
    return [f"The endpoint option {name}" for name in endpoint["DriverOpts"] or () if name not in (IFNAME, SYSCTLS)]


def _endpoint_errors(endpoint: Endpoint) -> Iterator[str]:
    ipam = endpoint["IPAMConfig"] or zero_value(EndpointIPAMConfig)
    options = endpoint["DriverOpts"] or {}
    for text in (*(endpoint["Aliases"] or ()), *(endpoint["Links"] or ())):
        if not text.isprintable():
            yield f"invalid alias {json.dumps(text)}: remove line breaks and other control characters"
    for version, text in ((4, ipam["IPv4Address"]), (6, ipam["IPv6Address"])):
        if text and getattr(try_parse(ip_address, text), "version", 0) != version:
            yield f"invalid IPv{version} address: {text}"
    for text in ipam["LinkLocalIPs"] or ():
        if not getattr(try_parse(ip_address, text), "is_link_local", False):
            yield f"invalid link-local IP address: {text}"
    if (mac := endpoint["MacAddress"]) and not re.fullmatch(r"[\da-f][02468ace]([:-][\da-f]{2}){5}", mac.lower()):
        yield f"invalid MAC address {mac}: must have six bytes, of which the first is even"
    if IFNAME in options and not re.fullmatch(r"\w[\w.-]{0,14}", options[IFNAME], re.ASCII):
        yield f'invalid interface name "{options[IFNAME]}": must have at most 15 letters and digits'
    for text in sysctls(endpoint):
        if not SYSCTL.fullmatch(text):
            yield f"unrecognised network interface sysctl '{text}': expected the form 'net.X.Y.IFNAME.Z=V'"


def _network_errors(endpoint: Endpoint, network: Network) -> Iterator[str]:
    if endpoint["Aliases"] and not has_dns(network):
        yield "network-scoped alias is supported only for containers in user defined networks"
    if network.is_predefined and IFNAME in (endpoint["DriverOpts"] or {}):
        yield "an interface name is supported on user defined networks only"
    for address in static_addresses(endpoint):
        if network.is_predefined:
            yield "user specified IP address is supported on user defined networks only"
        elif address.version in network.automatic:
            yield "user specified IP address is supported only when connecting to networks with user configured subnets"
        elif not any(address in subnet for subnet in network.subnets):
            yield f"no configured subnet or ip-range contain the IP address {address}"


def has_dns(network: Network) -> bool:
    """Whether the containers of a network can resolve each other's names."""
    return network.name == CLUSTER or not network.is_predefined


def static_addresses(endpoint: Endpoint) -> list[Address]:
    """The addresses from ``--ip`` and ``--ip6``."""
    texts = (ipam["IPv4Address"], ipam["IPv6Address"]) if (ipam := endpoint["IPAMConfig"]) else ()
    return list(filter(None, (try_parse(ip_address, text) for text in texts)))


def sysctls(endpoint: Endpoint) -> list[str]:
    """Return the sysctls for the endpoint's interface, such as ``net.ipv4.conf.IFNAME.forwarding=1``."""
    return [text.strip() for text in (endpoint["DriverOpts"] or {}).get(SYSCTLS, "").split(",") if text]


def extra_hosts(container: Container) -> list[tuple[str, str]]:
    """The name and the address of each ``--add-host``."""
    pairs = (text.partition("=" if "=" in text else ":") for text in container.host["ExtraHosts"] or ())
    return [(name, address.strip("[]")) for name, _, address in pairs]


def links(texts: Sequence[str] | None) -> list[tuple[str, str]]:
    """Parse links of the form ``NAME[:ALIAS]`` or ``/NAME:/OWNER/ALIAS`` into (container, alias) pairs."""
    pairs = (text.partition(":") for text in texts or ())
    return [(name.lstrip("/"), (alias or name).rpartition("/")[2]) for name, _, alias in pairs]


def dns_names(container: Container, endpoint: Endpoint) -> list[str]:
    """The DNS names of a container in a network with DNS."""
    names = (container.name, *(endpoint["Aliases"] or ()), container.id[:12], container.config["Hostname"])
    return list(dict.fromkeys(filter(None, names)))


def id_of(sandbox_id: str, network: Network) -> str:
    """Derive an endpoint's ID, which is used to name its interface and to track its IP addresses."""
    return hashlib.sha256(f"{sandbox_id} {network.id}".encode()).hexdigest()


def endpoint_settings(
    container: Container, endpoint: Endpoint, network: Network | None, ips: Sequence[str]
) -> EndpointSettings:
    """Return Docker's EndpointSettings. ``ips`` are the addresses of a running container."""
    pools = [(pool["Gateway"], int(pool["Subnet"].partition("/")[2])) for pool in network.pools] if network else []
    (ip, ip6), (v4, v6) = [*ips, "", ""][:2], [*pools[: len(ips)], ("", 0), ("", 0)][:2]
    is_internal = network and network.is_internal
    return {
        "IPAMConfig": endpoint["IPAMConfig"]
        and {name: value for name, value in endpoint["IPAMConfig"].items() if value},
        "Links": endpoint["Links"],
        "Aliases": endpoint["Aliases"],
        "MacAddress": endpoint["MacAddress"].lower() or (mac_of(ip_address(ip)).hex(":") if ip else ""),
        "DriverOpts": endpoint["DriverOpts"],
        "GwPriority": endpoint["GwPriority"],
        "NetworkID": network.id if network else "",
        "EndpointID": id_of(container.sandbox_id, network) if network and container.is_running else "",
        "Gateway": "" if is_internal else v4[0],
        "IPAddress": ip,
        "IPPrefixLen": v4[1],
        "IPv6Gateway": "" if is_internal else v6[0],
        "GlobalIPv6Address": ip6,
        "GlobalIPv6PrefixLen": v6[1],
        "DNSNames": dns_names(container, endpoint) if network and has_dns(network) else None,
    }


def network_settings(
    endpoints: dict[str, EndpointSettings], exposed: list[Port], ports: list[Port], key: str
) -> NetworkSettings:
    """Build the NetworkSettings for ``docker inspect``. ``key`` is the path of the network namespace."""
    bindings: dict[str, list[PortBinding]] = {}
    for port in ports:
        binding: PortBinding = {"HostIp": port.host_ip or "0.0.0.0", "HostPort": str(port.host_port)}
        bindings.setdefault(port.inside, []).append(binding)
    bridge: Addresses = endpoints.get(BRIDGE) or zero_value(Addresses)
    return {
        "Bridge": "",
        "SandboxID": key.removesuffix("/netns").rpartition("/")[2],
        "SandboxKey": key,
        "Ports": dict.fromkeys(port.inside for port in exposed) | bindings,
        "HairpinMode": False,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": None,
        "SecondaryIPv6Addresses": None,
        "EndpointID": bridge["EndpointID"],
        "Gateway": bridge["Gateway"],
        "GlobalIPv6Address": bridge["GlobalIPv6Address"],
        "IPAddress": bridge["IPAddress"],
        "IPv6Gateway": bridge["IPv6Gateway"],
        "MacAddress": bridge["MacAddress"],
        "GlobalIPv6PrefixLen": bridge["GlobalIPv6PrefixLen"],
        "IPPrefixLen": bridge["IPPrefixLen"],
        "Networks": dict(sorted(endpoints.items())),
    }
