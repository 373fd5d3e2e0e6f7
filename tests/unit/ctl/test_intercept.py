"""The decisions of ``ctl intercept``: who may use it, and what a workload's spec may do to a program of the host."""

import asyncio
import json
import signal
from socket import IPPROTO_TCP as TCP
from socket import IPPROTO_UDP as UDP

import pytest
from support.waiting import until_async

from knarr.ctl.client import config_source
from knarr.ctl.client.context import Context
from knarr.ctl.intercept import cluster_access, rules, signals
from knarr.ctl.intercept.command import parse_port
from knarr.ctl.intercept.program import id_map
from knarr.ctl.intercept.traffic import plan_ports
from knarr.ctl.intercept.workloads import JOB_INDEX, choose_identity, identity_of, is_replica, ports_of
from knarr.ctl.lib.errors import CtlError
from knarr.network.forwarded_ports import Port
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

HOST = {"PATH": "/opt/conda/bin:/usr/bin", "HOME": "/home/ada", "VIRTUAL_ENV": "/srv/venv", "KUBECONFIG": "/admin"}
CLUSTER = cluster_access.Cluster("/state", "shop")
IN_POD = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBERNETES_SERVICE_PORT": "443"}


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


def test_a_path_of_the_image_replaces_neither_the_hosts_value_nor_its_cas() -> None:
    container = dict.fromkeys(("CATALINA_HOME", "SSL_CERT_FILE", "CACHE_DIR", "API_PREFIX"), "/image")
    container["DATA_DIR"] = "/volume"
    host = {"CATALINA_HOME": "/opt/tomcat", "DATA_DIR": "/home/ada/data"}
    kept, (dropped, passed) = rules.drop_image_paths(host, container, {"/volume"}.__contains__)
    assert kept.keys() == {"CACHE_DIR", "API_PREFIX", "DATA_DIR"}
    assert "CATALINA_HOME, SSL_CERT_FILE:" in dropped and "in CACHE_DIR." in passed


def test_a_proxy_on_localhost_stays_only_if_its_port_leads_to_the_host() -> None:
    host = {"http_proxy": "http://me:pw@127.0.0.1:3128", "HTTPS_PROXY": "localhost:8080", "no_proxy": "localhost"}
    kept, (note,) = rules.drop_local_proxies(host, {}, ())
    assert kept == {"no_proxy": "localhost"}
    assert "--host-port 8080" in note and "pw" not in note
    kept, notes = rules.drop_local_proxies(host, {}, [3128])
    assert kept.keys() == {"http_proxy", "no_proxy"} and "http_proxy cannot reach Services" in notes[1]
    assert rules.drop_local_proxies({"http_proxy": "http://proxy:1"}, {"http_proxy": "http://own"}, ())[1] == []


def test_a_volume_hides_no_socket_of_the_users_session() -> None:
    for variables in ({"SSH_AUTH_SOCK": "/tmp/ssh-a/agent.1"}, {"DISPLAY": ":0"}):
        own = rules.user_paths("/src/shop", variables)
        assert rules.protected_by("/tmp", own)
        assert not rules.protected_by("/tmp/k8s-webhook-server/serving-certs", own)
    assert not rules.protected_by("/tmp", rules.user_paths("/src/shop", HOST))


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


def test_a_udp_port_does_not_let_port_forward_reach_the_tcp_port_with_its_number() -> None:
    assert rules.forwardable_ports([(UDP, 53), (TCP, 80)], [(UDP, 54), (TCP, 81)]) == {80, 81}


def test_no_undeclared_port_is_opened_in_the_hosts_network() -> None:
    assert not rules.gets_traffic(Port(TCP, "127.0.0.1", 8000), [], [], is_host_network=True)


def test_each_socket_is_reached_by_the_clients_that_it_is_for() -> None:
    web = Port(TCP, "127.0.0.1", 80)
    alias = Port(TCP, "::1", 80)
    dns = Port(UDP, "0.0.0.0", 53)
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


@pytest.mark.parametrize("name", ["KUBERNETES_MASTER", "KUBERNETES_SERVICE_HOST", "HELM_KUBETOKEN", "KUBE_CONFIG_PATH"])
def test_no_variable_of_the_host_selects_a_cluster(name: str) -> None:
    assert rules.merge_environment({name: "production"}, {})[0] == {}


@pytest.mark.parametrize(
    ("variables", "has_token", "server"),
    [
        (IN_POD, True, "https://10.96.0.1:443"),
        (IN_POD, False, cluster_access.NO_SERVER),
        ({}, True, cluster_access.NO_SERVER),
    ],
)
def test_the_kubeconfig_has_the_service_account_or_no_cluster(variables: dict, has_token: bool, server: str) -> None:
    config = cluster_access.build_kubeconfig(CLUSTER, variables, has_token)
    assert [entry["cluster"]["server"] for entry in config["clusters"]] == [server]
    assert config["contexts"][0]["context"]["namespace"] == "shop"


def test_clients_use_that_kubeconfig_and_bypass_the_hosts_proxy() -> None:
    added = cluster_access.client_variables(CLUSTER, IN_POD | {"https_proxy": "proxy", "no_proxy": "intranet"})
    assert added["KUBECONFIG"] == "/etc/knarr-intercept/config"
    assert added["NO_PROXY"] == added["no_proxy"] == "intranet,10.96.0.1"


def test_ctl_prefers_that_kubeconfig_to_the_administrators(tmp_path, monkeypatch) -> None:
    path = tmp_path / "account"
    config = cluster_access.build_kubeconfig(CLUSTER._replace(state_dir=str(tmp_path)), IN_POD, has_token=True)
    path.write_text(json.dumps(config))
    (tmp_path / "config").write_text(json.dumps(config))
    monkeypatch.setattr(config_source, "INTERCEPT_KUBECONFIG", str(path))
    monkeypatch.setenv("KUBECONFIG", str(path))
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path))
    assert config_source.source_of(Context(state_dir=str(tmp_path))).files == (path,)


@pytest.mark.parametrize(
    ("volume", "container", "expected"),
    [
        pytest.param((0, 0), (70, 70), (70, 70), id="not root's files"),
        pytest.param((0, 2000), (70, 70), (70, 2000), id="fsGroup"),
        pytest.param((70, 70), (0, 0), (70, 70), id="root container"),
        pytest.param((1000, 0), (70, 70), (1000, 1000), id="the user's directory"),
    ],
)
def test_sudo_grants_no_more_in_a_volume_than_the_container_has(volume, container, expected) -> None:
    user = rules.Owner(1000, 1000)
    assert rules.owner_in_volume(user, rules.Owner(*volume), rules.Owner(*container), [2000]) == expected


@pytest.mark.parametrize(
    ("owner", "expected"),
    [
        (apps.Deployment(), ["db-2", "db-1"]),
        (apps.StatefulSet(metadata={"name": "db"}, spec={"ordinals": {"start": 1}}), ["db-1"]),
        (apps.StatefulSet(metadata={"name": "db"}), []),
        (apps.DaemonSet(), ["db-1"]),
        (batch.Job(), ["db-1"]),
    ],
    ids=["Deployment", "StatefulSet", "first pod missing", "DaemonSet", "indexed Job"],
)
def test_one_program_replaces_only_interchangeable_pods(owner, expected: list[str]) -> None:
    pods = [
        core.Pod(metadata={"name": f"db-{index}", "annotations": {JOB_INDEX: index}}, spec={"nodeName": index})
        for index in "21"
    ]
    chosen = choose_identity(owner, pods)
    assert [pod.metadata.name for pod in pods if identity_of(owner, pod) == chosen] == expected


@pytest.mark.parametrize(("names", "stops"), [("SIGUSR1", True), ("SIGINT SIGUSR1", False), ("SIGINT SIGTERM", True)])
async def test_the_exit_of_dev_does_not_stop_a_cleanup(monkeypatch, capsys, names: str, stops: bool) -> None:
    handlers = {}
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", handlers.__setitem__)
    monkeypatch.setattr(signals, "_is_in_foreground", lambda: True)
    state = signals.Signals()
    for name in reversed(names.split()):
        handlers[signal.Signals[name]]()
    await until_async(lambda: state.stop.is_set() or capsys.readouterr().err, "a decision")
    assert state.stop.is_set() is stops


def test_the_user_has_their_own_id_again() -> None:
    assert id_map("0 1000 1\n", 1000) == "1000 0 1\n"
    assert id_map("0 70000 1\n1 100000 65536\n", 70000) == "70000 0 1\n1 1 65536\n"
    assert id_map("0 9 1\n1 100000 20\n", 9) == "0 9 1\n1 1 8\n9 0 1\n10 10 11\n"


def test_only_tcp_has_debugger_ports_and_a_requested_port_excludes_the_others() -> None:
    assert rules.gets_traffic(Port(UDP, "127.0.0.1", min(rules.DEBUGGER_PORTS)), [], [])
    assert not rules.gets_traffic(Port(TCP, "127.0.0.1", 8000), [], [(TCP, 80)])
    assert not rules.gets_traffic(Port(TCP, "127.0.0.1", rules.FIRST_EPHEMERAL), [], [])


def test_a_daemon_pod_without_a_node_has_no_identity() -> None:
    assert identity_of(apps.DaemonSet(), core.Pod()) is None


def test_the_kubeconfig_works_with_ipv6_and_without_a_namespace() -> None:
    config = cluster_access.build_kubeconfig(
        CLUSTER._replace(namespace=""), {"KUBERNETES_SERVICE_HOST": "fd00::1"}, True
    )
    assert config["clusters"][0]["cluster"]["server"] == "https://[fd00::1]:443"
    assert config["contexts"][0]["context"]["namespace"] == "default"
