"""``ctl url``: the targets of objects, their reachability from the shell, and waiting."""

import json
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.gateway_api import Objects, backend, gateway, listener, manifest, route, tls_secret

from knarr.control.api.codec import from_json
from knarr.control.api.gateway import status
from knarr.control.api.gateway.gateways import resolve_gateways
from knarr.control.api.gateway.routes import attach_routes
from knarr.control.api.kinds import by_name
from knarr.control.api.serialization.custom_objects import content_of, set_content
from knarr.control.insight import gatewayapi
from knarr.ctl.client.urls import lookup, reach, summary, targets
from knarr.ctl.client.urls.model import NeedsPortForwardError, NotReady, Socket, Target, Url
from knarr.ctl.client.urls.reach import Shell, Unreachable, local_addresses
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.ports import have_same_listener
from knarr.ctl.local.state.layout import Layout
from knarr.linux.port_holder import Server
from knarr.proxy.localhost import plan_requested, read_requests
from knarr.proxy.planning.balancer import Backend
from knarr.rpc.blocking_client import run_blocking


def route_urls(*manifests: Any) -> list[Url]:
    cluster = Objects(tls_secret("cert"), *manifests)
    [parent] = resolve_gateways(cluster)
    [child] = attach_routes(cluster, [parent])
    statuses = status.gateway_status(parent, [child], ["10.98.0.1"], "", ""), status.route_status(child, "")
    for obj, value in zip((parent.obj, child.obj), statuses, strict=True):
        set_content(obj, content_of(obj) | {"status": value})
    [ref] = gatewayapi.parents_of(child.obj)
    targets.require_accepted(child.obj, ref)
    listeners = targets.listener_targets(
        parent.obj, gatewayapi.candidate_listeners(child.obj, ref, parent.obj), None, ()
    )
    return [Url(target, target.sockets[0]) for target in targets.route_targets(child.obj, listeners)]


def matching(*matches: Any, **fields: Any) -> Any:
    return route("shop", {"matches": list(matches), "backendRefs": [backend()]}, **fields)


def test_a_route_has_a_url_per_listener_and_path() -> None:
    listeners = listener("https", 443, secret="cert"), listener("alt", 8080), listener("bad", 444, secret="none")
    urls = route_urls(gateway(*listeners), matching({"path": {"value": "/cart"}}, {}))
    expected = ["http://10.98.0.1:8080/cart", "http://10.98.0.1:8080", "https://10.98.0.1/cart", "https://10.98.0.1"]
    assert list(map(str, urls)) == expected and not any(url.notes() for url in urls)


@pytest.mark.parametrize(
    ("hostname", "shop", "url", "note"),
    [
        ("*.a.test", route("shop"), "", "curl --resolve www.a.test:80:10.98.0.1 http://www.a.test"),
        ("*.a.test", route("shop", hostnames=["b.test", "x.a.test"]), "", "x.a.test:80:10.98.0.1 http://x.a.test"),
        ("x.a.test", route("shop", hostnames=["*.a.test"]), "", "http://x.a.test"),
        ("", matching({"queryParams": [{"name": "q", "value": "a b"}]}), "/?q=a+b", ""),
        (
            "",
            matching({"method": "PUT", "headers": [{"name": "v", "value": "2"}]}),
            "",
            "-X PUT -H 'v: 2' http://10.98.0.1",
        ),
        ("", matching({"path": {"type": "RegularExpression", "value": "/users?/.*"}}), "/user", "/users?/.*"),
        (
            "a.test",
            matching({"method": {"service": "a.B", "method": "C"}}, kind="GRPCRoute"),
            ":80/a.B/C",
            "grpcurl -plaintext -authority a.test 10.98.0.1:80 a.B/C",
        ),
    ],
)
def test_the_url_and_notes_satisfy_the_route_match(hostname: str, shop: Any, url: str, note: str) -> None:
    [result] = route_urls(gateway(listener(hostname=hostname)), shop)
    assert str(result) == f"http://10.98.0.1{url}"
    assert "".join(result.notes()).endswith(note) and result.is_sufficient == (not note)


def test_a_route_that_is_not_served_has_no_url() -> None:
    with pytest.raises(NotReady, match=r"is not accepted by Gateway main: .*sectionName"):
        route_urls(gateway(), route("shop", parent={"sectionName": "other"}))
    with pytest.raises(NotReady, match="Secret default/none does not exist"):
        route_urls(gateway(listener(), listener("b", 443, secret="none")), route("shop", parent={"sectionName": "b"}))


def service(**spec: Any) -> Any:
    return from_json(manifest("Service", "web", "v1", **{"clusterIP": "10.96.0.7", "ports": [{"port": 80}], **spec}))


def test_the_sockets_of_a_service() -> None:
    ports = [{"port": 53, "protocol": "UDP"}, {"port": 9000, "name": "https", "nodePort": 30001}]
    balanced = service(type="LoadBalancer", ports=ports)
    assert targets.service_targets(balanced, ["192.0.2.1"])[0].is_provisional
    balanced.status.loadBalancer.ingress.add(ip="10.98.0.1")
    [target] = targets.service_targets(balanced, ["192.0.2.1"])
    assert list(map(str, target.sockets)) == ["10.98.0.1:9000", "192.0.2.1:30001", "10.96.0.7:9000"]
    assert target.scheme == "https" and not target.is_provisional and not target.internal_remedy
    for spec in ({"clusterIP": "None"}, {"type": "ExternalName"}, {"ports": ports[:1]}):
        with pytest.raises(CtlError) as raised:
            targets.service_targets(service(**spec), ())
        assert isinstance(raised.value, NeedsPortForwardError) == ("clusterIP" in spec)


def test_a_default_backend_has_the_url_of_its_host() -> None:
    spec = {"rules": [{"host": "a.example"}], "tls": [{}], "defaultBackend": {"service": {"name": "web"}}}
    ingress = from_json(manifest("Ingress", "shop", "networking.k8s.io/v1", ingressClassName="nginx", **spec))
    ingress.status.loadBalancer.ingress.add(hostname="lb.test")
    [target] = targets.ingress_targets(ingress, None, ())
    assert (target.scheme, target.hostname) == ("https", "a.example")


def test_an_ingress_that_redirects_has_only_https() -> None:
    path = {"path": "/api(/|$)(.*)", "backend": {"service": {"name": "web"}}}
    spec = {"rules": [{"host": "x.a.test", "http": {"paths": [path]}}], "tls": [{"hosts": ["*.a.test"]}]}
    ingress = from_json(manifest("Ingress", "shop", "networking.k8s.io/v1", **spec))
    with pytest.raises(NotReady, match="has no address"):
        targets.ingress_targets(ingress, None, ())
    ingress.status.loadBalancer.ingress.add(hostname="lb.test")
    assert [target.scheme for target in targets.ingress_targets(ingress, None, ())] == ["http", "https"]
    ingress.metadata.annotations["knarr.dev/ssl-redirect"] = "true"
    [target] = targets.ingress_targets(ingress, None, ())
    assert "--connect-to x.a.test:443:lb.test:443 https://x.a.test/api" in Url(target, target.sockets[0]).notes()[0]


@pytest.mark.parametrize(("pattern", "is_noted"), [("/?(.*)", False), ("/api(/|$)(.*)", False), ("/v[0-9]+", True)])
def test_an_expression_is_noted_only_if_the_url_does_not_match_it(pattern: str, is_noted: bool) -> None:
    rule = {"http": {"paths": [{"path": pattern, "backend": {"service": {"name": "web"}}}]}}
    ingress = from_json(manifest("Ingress", "shop", "networking.k8s.io/v1", rules=[rule]))
    ingress.status.loadBalancer.ingress.add(hostname="lb.test")
    [target] = targets.ingress_targets(ingress, None, ())
    assert bool(Url(target, target.sockets[0]).notes()) == is_noted


# -- the shell -------------------------------------------------------------------------------------------------------


@pytest.fixture
def ports(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, int]]:
    """A port of 127.0.0.1 that accepts connections but never responds, and one that refuses them."""
    monkeypatch.setattr(reach, "RESPONSE_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield server.getsockname()[1], closed.getsockname()[1]


def test_the_first_socket_that_accepts_a_connection_is_used(ports: tuple[int, int]) -> None:
    opened, closed = (Socket("127.0.0.1", port) for port in ports)
    url = Shell().reach(Target("http", (closed, opened), "shop.localhost"))
    assert str(url) == f"http://shop.localhost:{opened.port}" and url.is_fallback and not url.notes()
    with pytest.raises(Unreachable, match="refuses connections"):
        Shell().reach(Target("http", (closed,)))
    with pytest.raises(Unreachable, match="not part of the cluster"):
        Shell(is_remote=True).reach(Target("http", (opened,)))
    assert have_same_listener(opened, opened) and not have_same_listener(opened, closed)


@contextmanager
def scripted_server(*steps: str) -> Iterator[Target]:
    """A server with one step per connection: it ends with "close" or "reset", after the client's EOF if "late"."""

    def serve() -> None:
        for step in steps:
            with server.accept()[0] as connection:
                if step.startswith("late"):
                    connection.recv(1)
                if step.endswith("reset"):
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        yield Target("http", (Socket(*server.getsockname()),))


def test_a_proxy_that_is_slow_to_reset_is_not_mistaken_for_a_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reach, "RESPONSE_S", 60)
    with scripted_server("late reset", "reset") as target, pytest.raises(Unreachable, match="refuses connections"):
        Shell().reach(target)
    with scripted_server("late close") as target:
        assert Shell().reach(target).target == target


def test_a_server_that_resets_at_a_half_close_is_reachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reach, "RESPONSE_S", 0.2)
    with scripted_server("late reset") as target:  # the second connection stays in the backlog
        assert Shell().reach(target).target == target


def test_a_wildcard_listener_is_not_mistaken_for_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reach, "_connect", lambda address, is_quick: None)
    listeners = [Server("0.0.0.0", 80, 1, 0), Server("0.0.0.0", 30080, 2, 0)]
    redirects = {}
    monkeypatch.setattr("knarr.ctl.local.host.ports.servers", lambda protocol: listeners)
    monkeypatch.setattr(reach, "find_node_port_conflict", lambda port: "")
    monkeypatch.setattr("knarr.ctl.local.host.ports._redirected_ports", lambda: redirects)
    target = Target("http", (Socket("127.98.0.1", 80), Socket("127.0.0.1", 30080)), node_port=30080)
    assert str(Shell(is_member=True).reach(target)) == "http://127.0.0.1:30080"
    redirects["127.98.0.1", 80] = 64080
    assert str(Shell(is_member=True).reach(target)) == "http://127.98.0.1"
    listeners[0] = Server("127.98.0.1", 80, 1, 0)
    redirects.clear()
    assert str(Shell(is_member=True).reach(target)) == "http://127.98.0.1"


def test_unreachable_addresses_are_checked_in_parallel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    all_waiting = threading.Barrier(3, timeout=60)
    checked = []

    def connect(place: Socket, is_quick: bool) -> Unreachable | None:
        checked.append(place)
        if place.host == "up.test":
            return None
        all_waiting.wait()
        return Unreachable("timed out")

    async def find_targets(client: Any, state_dir: Path, kind: Any, namespace: str, name: str) -> list[Target]:
        return [Target("http", (Socket(f"{name}.test", port),)) for port in (80, 81)]

    monkeypatch.setattr(reach, "_connect", connect)
    monkeypatch.setattr(summary, "_find_targets", find_targets)
    monkeypatch.setattr(summary, "local_state_dir", lambda context: tmp_path)
    services = [(by_name("services"), "default", name) for name in ("a", "up", "b", "c")]
    a, b, c = (f"http://{name}.test (not reachable now: timed out)" for name in "abc")
    assert run_blocking(summary.url_texts(None, None, services)) == [a, "http://up.test", b, c]
    assert len(checked) == 7 and Socket("up.test", 81) not in checked
    assert run_blocking(summary.url_text(None, None, *services[1])) == "http://up.test (if the port speaks HTTP)"


def test_a_program_on_a_node_port_is_not_mistaken_for_the_proxy() -> None:
    with socket.create_server(("", 0)) as program, pytest.raises(Unreachable, match=r"\(pid \d+\) listens on the node"):
        port = program.getsockname()[1]
        Shell(is_member=True).reach(Target("http", (Socket("127.0.0.1", port),), node_port=port))


def test_rootless_urls_come_from_the_port_forwarder_report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reach, "_connect", lambda address, is_quick: None)
    forwarded = [
        ("127.0.0.1:20080", "10.98.0.1:80", ""),
        ("127.98.0.1:20080", "10.98.0.1:80", ""),
        ("127.98.0.2:20080", "10.98.0.2:80", ""),
        ("127.98.0.3:8080", "10.98.0.3:8080", "Address already in use"),
        ("0.0.0.0:20081", "0.0.0.0:81", ""),
        ("[::1]:8082", "[::1]:8082", ""),
    ]
    report = {"ports": [dict(zip(("machine", "cluster", "problem"), row, strict=True)) for row in forwarded]}
    (tmp_path / "outside.json").write_text(json.dumps(report))

    def url(host: str, port: int, hostname: str = "") -> str:
        return str(Shell(tmp_path).reach(Target("http", (Socket(host, port),), hostname)))

    assert url("10.98.0.1", 80) == "http://127.0.0.1:20080"
    assert url("::1", 8082) == "http://[::1]:8082"
    assert url("10.98.0.1", 80, "a.localhost") == "http://a.localhost:20080"
    assert url("10.98.0.2", 80, "a.localhost") == "http://127.98.0.2:20080", "localhost leads to the other Gateway"
    assert url("0.0.0.0", 81) == "http://127.0.0.1:20081"
    with pytest.raises(Unreachable, match="Address already in use"):
        url("10.98.0.3", 8080)
    with pytest.raises(Unreachable, match="not forwarded"):
        url("203.0.113.99", 81)  # not a cluster IP, which another cluster of this host may make local


@pytest.mark.parametrize("is_rootless", [True, False])
def test_a_load_balancer_has_the_url_of_its_node_port_on_localhost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_rootless: bool
) -> None:
    forwarded = {
        "127.98.0.1:8080": "10.98.0.1:8080",
        "127.0.0.1:8080": "10.98.0.1:8080",
        "0.0.0.0:30080": "0.0.0.0:30080",
    }
    ports = [{"machine": machine, "cluster": cluster, "problem": ""} for machine, cluster in forwarded.items()]
    (tmp_path / "outside.json").write_text(json.dumps({"ports": ports}))
    listeners = [Server("0.0.0.0", 30080, 1, 0)]
    monkeypatch.setattr(reach, "_connect", lambda address, is_quick: None)
    monkeypatch.setattr(reach, "servers", lambda protocol: listeners)
    monkeypatch.setattr(reach, "is_local", lambda host: host == "192.0.2.1")

    def url(hostname: str = "") -> Url:
        target = Target("http", (Socket("10.98.0.1", 8080), Socket("192.0.2.1", 30080)), hostname, node_port=30080)
        return Shell(tmp_path if is_rootless else None).reach(target)

    assert str(url()) == "http://127.0.0.1:30080" and not url().is_fallback
    assert "--resolve shop.test:30080:127.0.0.1" in url("shop.test").notes()[0]
    if not is_rootless:
        assert str(url("shop.localhost")) == "http://shop.localhost:30080"
        listeners.clear()  # as with kube-proxy, whose node ports are only NAT rules
        assert str(url()) == "http://10.98.0.1:8080"


@pytest.mark.parametrize(("is_virtual", "expected"), [(False, "http://10.98.0.1"), (True, "http://127.0.0.1:30080")])
def test_a_load_balancer_that_may_redirect_to_https_keeps_its_address(
    monkeypatch: pytest.MonkeyPatch, is_virtual: bool, expected: str
) -> None:
    monkeypatch.setattr(reach, "_connect", lambda address, is_quick: None)
    monkeypatch.setattr(reach, "servers", lambda protocol: [Server("0.0.0.0", 30080, 1, 0)])
    monkeypatch.setattr(reach, "is_localhost_exported", lambda: is_virtual)
    balanced = service(type="LoadBalancer", ports=[{"port": 80, "nodePort": 30080}, {"port": 443}])
    balanced.status.loadBalancer.ingress.add(ip="10.98.0.1")
    assert str(Shell().reach(targets.service_targets(balanced, ["127.0.0.1"])[0])) == expected


def test_with_root_in_a_virtual_machine_the_proxy_opens_a_port_for_a_cluster_ip(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reach, "_connect", lambda address, is_quick: None)
    monkeypatch.setattr(reach, "have_same_listener", lambda *places: True)
    monkeypatch.setattr(reach, "PROXY_S", 0)
    web = service()
    [target] = targets.service_targets(web, ())

    def url() -> str:
        shell = Shell(state_dir=tmp_path)
        shell.open(target)
        return str(shell.reach(target))

    assert url() == "http://10.96.0.7"
    directory = Layout(tmp_path).proxy_reports / "service-ports"
    assert read_requests(directory) == {}
    first = url()
    [(end, listener)] = plan_requested([web], read_requests(directory) | {"192.0.2.1:22": 2222}).items()
    assert first == url() == f"http://127.0.0.1:{end.port}" and listener.backends == (Backend("10.96.0.7", 80),)


def test_names_in_the_hosts_file() -> None:
    hosts = "10.98.0.1 Shop.test cart.test # old.test\n\n#10.0.0.1 shop.test\n"
    assert [local_addresses(name, hosts) for name in ("shop.test", "old.test", "notlocalhost")] == [
        ["10.98.0.1"],
        [],
        [],
    ]


# -- waiting ---------------------------------------------------------------------------------------------------------


class Subject:
    """Goes through ``states``, each a list of targets or the reason why there are none."""

    def __init__(self, *states: Any, backends: str = "") -> None:
        self._states = list(states)
        self._backends = backends

    async def targets(self) -> list[Target]:
        state = self._states.pop(0) if self._states[1:] else self._states[0]
        if isinstance(state, str):
            raise NotReady(state)
        return list(state)

    async def check_backends(self, target: Target) -> str:
        return self._backends

    def urls(self, timeout_s: float, every: bool = False) -> list[str]:
        return list(map(str, run_blocking(lookup.wait_for_urls(self, Shell, "It", "See why.", every, timeout_s))))


def test_the_command_waits_and_prefers_a_url_that_needs_no_options(ports: tuple[int, int]) -> None:
    opened, closed = ((Socket("127.0.0.1", port),) for port in ports)
    ready = [Target("http", opened, path="/a", headers=(("v", "2"),)), Target("http", opened, path="/b")]
    subject = Subject("has no status", [Target("http", closed)], ready)
    assert subject.urls(60) == [f"http://127.0.0.1:{ports[0]}/b"]
    assert len(subject.urls(60, every=True)) == 2


def test_a_fallback_that_appears_late_is_not_used_at_once(
    ports: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    monkeypatch.setattr(lookup, "time", clock)
    opened, closed = (Socket("127.0.0.1", port) for port in ports)
    fallback = [Target("http", (closed, opened), path="/fallback")]
    first = [Target("http", (opened,), path="/first")]
    waiting = ["has no status"] * 20
    assert Subject(*waiting, fallback, first).urls(60) == [f"http://{opened}/first"]
    clock.now = 0.0
    assert Subject(*waiting, fallback).urls(60) == [f"http://{opened}/fallback"] and clock.now < 10


def test_a_timeout_fails_without_a_target_and_warns_without_backends(
    ports: tuple[int, int], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(CtlError, match=r"It has no status\. See why\."):
        Subject("has no status").urls(0)
    assert Subject([Target("http", (Socket("127.0.0.1", ports[0]),))], backends="has no ready pods").urls(0)
    assert "Warning: It has no ready pods" in capsys.readouterr().err
