"""The decisions of ``ctl intercept``: who may use it, and what a workload's spec may do to a program of the host."""

from socket import IPPROTO_TCP as TCP
from socket import IPPROTO_UDP as UDP

import pytest

from knarr.ctl.intercept import rules
from knarr.ctl.intercept.command import parse_port
from knarr.ctl.intercept.program import id_map
from knarr.ctl.intercept.traffic import plan_ports
from knarr.ctl.intercept.workloads import is_replica, ports_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.port_forwarder.plan import Port
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

HOST = {"PATH": "/opt/conda/bin:/usr/bin", "HOME": "/home/ada", "VIRTUAL_ENV": "/srv/venv", "KUBECONFIG": "/admin"}


def test_only_the_user_of_the_runtime_may_intercept() -> None:
    assert rules.why_not_owner(1000, 1000) == rules.why_not_owner(0, 0) == ""
    assert "use sudo" in rules.why_not_owner(1000, None)
    assert "only the user" in rules.why_not_owner(1000, 1001)
    assert "without sudo" in rules.why_not_owner(0, 1000)


@pytest.mark.parametrize(
    "name", ["PATH", "HOME", "VIRTUAL_ENV", "LD_PRELOAD", "PYTHONPATH", "NODE_OPTIONS", "BASH_ENV", "GOFLAGS"]
)
def test_a_spec_cannot_choose_the_programs_code_by_a_variable(name: str) -> None:
    variables, _ = rules.merge_environment(HOST, {name: "/volume"})
    assert variables.get(name) == HOST.get(name)


def test_other_variables_are_the_containers_and_the_users_kubeconfig_is_gone() -> None:
    variables, withheld = rules.merge_environment(HOST | {"PORT": "1"}, {"PORT": "2", "PATH": "/", "GOPATH": "/go"})
    assert (variables["PORT"], withheld) == ("2", ["GOPATH"])
    assert "KUBECONFIG" not in variables


@pytest.mark.parametrize(
    "target",
    [
        *("/", "/etc", "/usr", "/usr/bin/git", "/usr/lib64/x", "/etc/ld.so.preload", "/proc/1", "/opt/conda/lib"),
        *("/home", "/home/ada/.bashrc", "/srv/venv/lib", "/src", "/src/shop/app.py"),
    ],
)
def test_a_spec_cannot_choose_the_programs_code_by_a_mount(target: str) -> None:
    assert rules.protected_by(target, rules.user_paths("/src/shop", HOST))


@pytest.mark.parametrize(
    "target", ["/app", "/etc/hosts", "/etc/app", "/run/secrets/x", "/usr/src/app", "/tmp", "/home/node", "/src/shop2"]
)
def test_the_usual_volumes_are_mounted(target: str) -> None:
    assert rules.protected_by(target, rules.user_paths("/src/shop", HOST)) == ""


@pytest.mark.parametrize(
    ("number", "declared", "requested", "expected"),
    [
        (8000, [8000], [], True),
        (4000, [8000], [], False),
        (4000, [8000], [4000], True),
        (5678, [5678], [], False),
        (5678, [5678], [5678], True),
        (8000, [], [], True),
        (9229, [], [], False),
        (40000, [], [], False),
    ],
)
def test_a_spec_cannot_lead_traffic_to_a_debugger(
    number: int, declared: list[int], requested: list[int], expected: bool
) -> None:
    ports = [{(TCP, port) for port in numbers} for numbers in (declared, requested)]
    assert rules.gets_traffic(Port(TCP, "127.0.0.1", number), *ports) is expected
    if declared:
        assert (number in rules.forwardable_ports(*ports)) is expected


def test_no_undeclared_port_is_opened_in_the_hosts_network() -> None:
    assert not rules.gets_traffic(Port(TCP, "127.0.0.1", 8000), [], [], is_host_network=True)


def test_each_socket_is_reached_by_the_clients_that_it_is_for() -> None:
    web, alias, dns = Port(TCP, "127.0.0.1", 80), Port(TCP, "::1", 80), Port(UDP, "0.0.0.0", 53)
    debugger = Port(TCP, "127.0.0.1", 5678)
    plan = plan_ports([alias, web, dns, debugger], lambda port: port.number < 100)
    assert plan == ({web}, {web, dns}, {debugger})


def test_a_pod_with_the_same_labels_is_not_a_replica() -> None:
    owner = apps.ReplicaSet(metadata={"uid": "set"})
    pod = core.Pod(metadata={"uid": "pod", "ownerReferences": [{"uid": "set", "controller": True}]})
    assert is_replica(pod, [owner])
    assert not is_replica(core.Pod(metadata={"uid": "other"}), [owner])
    pod.status.phase = "Failed"
    assert not is_replica(pod, [owner])


def test_the_ports_of_a_workload_include_those_of_its_services() -> None:
    containers = [{"name": name, "ports": [{"containerPort": port}]} for name, port in (("api", 1), ("sidecar", 2))]
    pod = core.Pod(metadata={"labels": {"app": "api"}}, spec={"containers": containers})
    services = [
        core.Service(spec={"selector": selector, "ports": [{"protocol": "UDP", "targetPort": {"intVal": port}}]})
        for selector, port in (({"app": "api"}, 3), ({"app": "db"}, 4), ({}, 5))
    ]
    assert {*ports_of(pod, "api", services)} == {(TCP, 1), (UDP, 3)}


@pytest.mark.parametrize("text", ["0", "65536", "http", "80/sctp", ""])
def test_an_invalid_port_is_refused(text: str) -> None:
    with pytest.raises(CtlError, match="such as 8000"):
        parse_port(text)


def test_the_user_has_their_own_id_again() -> None:
    assert id_map("0 1000 1\n", 1000) == "1000 0 1\n"
    assert id_map("0 70000 1\n1 100000 65536\n", 70000) == "70000 0 1\n1 1 65536\n"
    assert id_map("0 9 1\n1 100000 20\n", 9) == "0 9 1\n1 1 8\n9 0 1\n10 10 11\n"
