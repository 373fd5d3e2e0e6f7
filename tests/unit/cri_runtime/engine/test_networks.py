"""The pure rules of networks: their requests, subnets, published ports, files and names."""

import socket
from contextlib import ExitStack, nullcontext
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.engine.errors import BadRequest, EngineError
from knarr.cri_runtime.engine.model import request_types, settings
from knarr.cri_runtime.engine.model.docker_types import Config, Endpoint
from knarr.cri_runtime.engine.model.record import Container, Port
from knarr.cri_runtime.engine.networks import bridges, definition, endpoints, files, ports
from knarr.cri_runtime.engine.networks.definition import Network
from knarr.ctl.docker.network import pools
from knarr.ctl.lib.errors import CtlError
from knarr.formats.go_json import conform, decode
from knarr.linux.port_holder import Holder

ID = "0123456789ab" * 5 + "cdef"


def define(*config: dict[str, Any], **request: Any) -> definition.Network:
    body = {"Name": "app", "IPAM": {"Config": [*config]}, **request}
    return definition.from_request(decode(body, request_types.NetworkCreate), ID, 0)


def container(networks: dict[str, Any] | None = None, config: dict[str, Any] | None = None, **host: Any) -> Container:
    full = settings.with_defaults(conform(host, settings.HOST_CONFIG))
    return Container(ID, "web", 0, "", decode(config, Config), full, networks or {}, [], Path())


@pytest.mark.parametrize(
    ("request_", "status", "text"),
    [
        ({"Name": "knarr"}, 403, "predefined knarr network"),
        ({"Name": " "}, 400, "invalid name"),
        ({"Driver": "null"}, 403, "only one instance"),
        ({"Driver": "overlay"}, 403, "not a swarm manager"),
        ({"Driver": "macvlan"}, 501, "use the driver bridge"),
        ({"IPAM": {"Driver": "dhcp"}}, 404, 'plugin "dhcp" not found'),
        ({"EnableIPv4": False}, 501, "without IPv4"),
        ({"Options": {definition.NAME: "../eth0"}}, 400, "bridge.name"),
        ({"Options": {definition.MTU: "70000"}}, 400, "mtu"),
        ({"Options": {definition.ICC: "maybe"}}, 400, "enable_icc"),
        ({"IPAM": {"Config": [{"Subnet": "10.1.0.0/24"}, {"Subnet": "10.2.0.0/24"}]}}, 403, "multiple subnets"),
        ({"IPAM": {"Config": [{"Gateway": "10.1.0.1"}]}}, 400, "invalid CIDR block notation"),
        ({"IPAM": {"Config": [{"Subnet": "10.1.0.0/31"}]}}, 400, "at least 4"),
        ({"IPAM": {"Config": [{"Subnet": "127.0.0.0/24"}]}}, 400, "invalid subnet"),
        ({"IPAM": {"Config": [{"Subnet": "10.1.0.0/24", "IPRange": "fd00::/64"}]}}, 400, "invalid ip-range"),
    ],
)
def test_a_network_that_cannot_work_is_refused(request_: dict[str, Any], status: int, text: str) -> None:
    with pytest.raises(EngineError, match=text) as raised:
        define(**request_)
    assert raised.value.status == status


def test_all_errors_of_a_subnet_are_reported_as_in_docker() -> None:
    with pytest.raises(BadRequest) as raised:
        define({"Subnet": "10.9.0.1/24", "Gateway": "10.8.0.1", "AuxiliaryAddresses": {"a": "x"}})
    assert str(raised.value).splitlines() == [
        "invalid network config:",
        "* invalid subnet 10.9.0.1/24: it should be 10.9.0.0/24",
        "* invalid gateway 10.8.0.1: parent subnet 10.9.0.1/24 doesn't contain this address",
        "* invalid auxiliary address a: parent subnet 10.9.0.1/24 doesn't contain this address",
    ]


def test_omitted_settings_are_chosen_automatically() -> None:
    reserved = {"Subnet": "10.9.0.0/24", "AuxiliaryAddresses": {"a": "10.9.0.1"}}
    network = define({"Subnet": "fd00::/64"}, reserved)
    assert (network.pools, network.automatic) == ([{**reserved, "Gateway": "10.9.0.2"}], [])
    assert define({"Subnet": "fd00::/64"}, {}, EnableIPv6=True).automatic == [4]


def test_default_subnets_avoid_those_in_use() -> None:
    def free(*used: str, version: int = 4) -> str:
        return str(definition.free_subnet(version, ID, [*map(ip_network, used)]))

    assert (free(), free("172.18.9.9/32", "fd00::/8")) == ("172.18.0.0/16", "172.19.0.0/16")
    assert free("172.16.0.0/12", "192.168.1.0/24") == "192.168.16.0/20"
    assert free(version=6) == "fd01:2345:6789::/64"
    with pytest.raises(EngineError, match="fully subnetted"):
        free("172.16.0.0/12", "192.168.0.0/16")


@pytest.mark.parametrize(
    ("mode", "given", "names"),
    [
        ("", {}, ["bridge"]),
        ("default", {"default": None}, ["bridge"]),
        ("", {"app": {}}, ["app"]),
        ("b", {"a": {}, "b": {}}, ["b", "a"]),
        ("container:db", {"a": {}}, []),
    ],
)
def test_the_network_of_the_mode_comes_first(mode: str, given: dict[str, Any], names: list[str]) -> None:
    assert [*endpoints.normalize(container(given, NetworkMode=mode))] == names


@pytest.mark.parametrize(
    ("endpoint", "text"),
    [
        ({"IPAMConfig": {"IPv4Address": "fd00::2"}}, "invalid IPv4 address"),
        ({"IPAMConfig": {"IPv4Address": "10.8.0.2"}}, "no configured subnet"),
        ({"IPAMConfig": {"IPv6Address": "fd00::2"}}, "no configured subnet"),
        ({"IPAMConfig": {"LinkLocalIPs": ["10.9.0.2"]}}, "invalid link-local"),
        ({"Aliases": ["a\nb"]}, "invalid alias"),
        ({"MacAddress": "01:00:00:00:00:01"}, "invalid MAC address"),
        ({"DriverOpts": {endpoints.IFNAME: "a/b"}}, "invalid interface name"),
        ({"DriverOpts": {endpoints.SYSCTLS: "net.ipv4.conf.IFNAME.../../x=1"}}, "unrecognised"),
    ],
)
def test_an_endpoint_that_cannot_work_is_refused(endpoint: dict[str, Any], text: str) -> None:
    with pytest.raises(BadRequest, match=text):
        endpoints.check(decode(endpoint, Endpoint), define({"Subnet": "10.9.0.0/24"}))


@pytest.mark.parametrize(
    "host",
    [
        {"Dns": ["dns.example"]},
        {"DnsSearch": ["a\nnameserver 192.0.2.1"]},
        {"ExtraHosts": ["db"]},
        {"ExtraHosts": ["a\nb:192.0.2.1"]},
        {"NetworkMode": "host", "Links": ["db"]},
        {"NetworkMode": "container:db", "PublishAllPorts": True},
    ],
)
def test_settings_that_are_invalid_or_in_conflict_are_refused(host: dict[str, Any]) -> None:
    with pytest.raises(BadRequest):
        endpoints.check_settings(container(**host))


@pytest.mark.parametrize("separator", ["\n", "\r", "\0", "\u2028"])
def test_no_setting_adds_a_line_to_a_generated_file(separator: str) -> None:
    text = f"a{separator}b"
    lists = {"Dns": f"fe80::1%{text}", "DnsOptions": text, "ExtraHosts": f"{text}:192.0.2.1", "Links": f"db:{text}"}
    containers = [container(config={field: text}) for field in ("Hostname", "Domainname")]
    containers += [container(**{field: [value]}) for field, value in lists.items()]
    for refused in containers:
        with pytest.raises(BadRequest, match="line breaks"):
            endpoints.check_settings(refused)


def test_an_extra_host_may_have_an_ipv6_address() -> None:
    with_hosts = container(ExtraHosts=["a:fd00::1", "b=[fd00::2]"])
    assert endpoints.extra_hosts(with_hosts) == [("a", "fd00::1"), ("b", "fd00::2")]


def test_fixed_ports_come_first_and_both_wildcard_addresses_are_merged() -> None:
    both = [{"HostIp": ip, "HostPort": "8000"} for ip in ("0.0.0.0", "::")]
    host = {"PortBindings": {"80": [{"HostPort": "8000-8001"}], "81/tcp": both}, "PublishAllPorts": True}
    assert ports.requested_ports({"ExposedPorts": {"80/tcp": {}, "53/udp": {}}}, host, "127.0.0.1") == [
        (Port(81, 0), range(8000, 8001)),
        (Port(80, 0, "127.0.0.1"), range(8000, 8002)),
        (Port(53, 0, "127.0.0.1", "udp"), range(0)),
    ]


@pytest.mark.parametrize(
    "binding", [{"HostPort": "65536"}, {"HostPort": "9-8"}, {"HostIp": "fd00::1"}, {"HostIp": "me"}]
)
def test_an_invalid_binding_is_refused(binding: dict[str, str]) -> None:
    with pytest.raises(BadRequest):
        ports.requested_ports({}, {"PortBindings": {"80/tcp": [binding]}})


def test_a_binding_on_all_addresses_includes_ipv6_loopback() -> None:
    bindings = [{"HostIp": ip, "HostPort": port} for ip, port in (("::1", "1"), ("", "1"), ("0::1", "2"))]
    requests = ports.requested_ports({}, {"PortBindings": {"80/tcp": bindings}})
    assert requests == [(Port(80, 0), range(1, 2)), (Port(80, 0, "::1"), range(2, 3))]
    with pytest.raises(BadRequest, match="SCTP"):
        ports.requested_ports({}, {"PortBindings": {"80/sctp": bindings}})


def test_flags_replace_only_their_part_of_resolv_conf() -> None:
    def text(has_names: bool = False, **host: Any) -> list[str]:
        node = "nameserver 192.0.2.53\nsearch lan\noptions ndots:2 edns0\n"
        return files.resolv_conf(container(**host).host, node, has_names).splitlines()

    assert text(Dns=["192.0.2.1"]) == ["search lan", "nameserver 192.0.2.1", "options ndots:2 edns0"]
    assert text(True, DnsSearch=["."]) == ["nameserver 127.0.0.11", "options edns0 ndots:0"]
    assert text(True, DnsOptions=["ndots:3"])[-1] == "options ndots:3"


def test_ctl_puts_each_address_into_its_subnet() -> None:
    assert pools(("10.9.0.0/24", "fd00::/64"), ("fd00::/96",), ("10.9.0.9",), {}) == [
        {"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.9"},
        {"Subnet": "fd00::/64", "IPRange": "fd00::/96"},
    ]
    with pytest.raises(CtlError, match="no matching subnet for --gateway"):
        pools((), (), ("10.9.0.9",), {})


@pytest.mark.parametrize(
    ("address", "module", "is_lent"),
    [
        ("127.0.0.1", "knarr.proxy.worker", True),
        ("0.0.0.0", "knarr.proxy.worker", False),
        ("127.0.0.1", "http.server", False),
    ],
)
async def test_a_container_takes_over_only_a_port_that_the_proxy_has_on_localhost(
    address: str, module: str, is_lent: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports, "find_holder", lambda *_: Holder("a server", module=module))
    with socket.create_server((address, 0)) as server, ExitStack() as sockets:
        port = Port(80, server.getsockname()[1], "", "tcp")
        with nullcontext() if is_lent else pytest.raises(OSError, match="in use"):
            assert ports._bind(port, sockets) == port.host_port


@pytest.mark.parametrize(
    ("pool", "problem"),
    [
        ({"Subnet": "0.0.0.0/24"}, "a size alone"),
        ({"Subnet": "::/64"}, "a size alone"),
        ({"Gateway": "10.9.0.0"}, "Address already in use"),
        ({"Gateway": "10.9.0.255"}, "Address already in use"),
        ({"Gateway": "10.9.0.1", "AuxiliaryAddresses": {"a": "10.9.0.1"}}, "Address already in use"),
    ],
)
def test_a_pool_that_does_not_work_with_dockerd_28_is_refused(pool: dict[str, Any], problem: str) -> None:
    with pytest.raises(BadRequest, match=problem):
        define({"Subnet": "10.9.0.0/24"} | pool)


def test_only_an_existing_network_may_overlap_a_vpn_that_routes_all_pools(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(bridges.host_routes, "read", list)
    place = bridges.Bridges(tmp_path, [], None).place
    vpn = [ip_network("172.16.0.0/12"), ip_network("192.168.0.0/16")]
    old = Network("a" * 64, "old", pools=[{"Subnet": "172.18.0.0/16"}], automatic=[4])
    place(old, [], vpn)
    assert old.subnets == [ip_network("172.18.0.0/16")]
    with pytest.raises(EngineError, match="the host's routes"):
        place(Network("b" * 64, "new", automatic=[4]), [], vpn)
