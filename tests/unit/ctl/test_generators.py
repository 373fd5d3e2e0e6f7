"""The objects that ``run``, ``expose`` and ``autoscale`` generate."""

import pytest

from knarr.control.api.codec import to_json
from knarr.control.api.kinds import by_name
from knarr.ctl.client.objects.generators import autoscaler, container, parse_pairs, pod, replication_controller, service
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core


def test_run_generates_a_replication_controller_that_selects_by_the_run_label() -> None:
    obj = to_json(replication_controller("kubia", container("kubia", "luksa/kubia", 8080), 3))
    assert obj["spec"]["selector"] == {"run": "kubia"}
    assert obj["spec"]["template"]["metadata"]["labels"] == {"run": "kubia"}
    assert obj["metadata"]["labels"] == {"run": "kubia"}
    assert obj["spec"]["replicas"] == 3
    [only] = obj["spec"]["template"]["spec"]["containers"]
    assert (only["name"], only["image"]) == ("kubia", "luksa/kubia")
    assert only["ports"][0]["containerPort"] == 8080


def test_run_with_restart_never_generates_a_pod() -> None:
    obj = pod("once", container("once", "python:host", arguments=["-c", "print(1)"]), "Never")
    assert obj.spec.restartPolicy == "Never"
    assert list(obj.spec.containers[0].args) == ["-c", "print(1)"]
    assert dict(obj.metadata.labels) == {"run": "once"}


def test_command_replaces_the_entrypoint() -> None:
    obj = container("x", "y", arguments=["sh"], as_command=True)
    assert list(obj.command) == ["sh"] and not obj.args


@pytest.mark.parametrize("port", [0, -1, 65536])
def test_a_port_out_of_range_is_refused(port: int) -> None:
    with pytest.raises(CtlError, match=f"--port {port} is out of range: 1 to 65535"):
        container("x", "y", port)


@pytest.mark.parametrize("name", ["Kubia", "a_b", "-a", "a-", "", "a" * 64, "ä"])
def test_a_name_that_is_not_rfc_1123_is_refused(name: str) -> None:
    with pytest.raises(CtlError, match="RFC 1123"):
        replication_controller(name, core.Container(name="x", image="y"), 1)


def test_a_service_name_may_not_start_with_a_digit() -> None:
    with pytest.raises(CtlError, match="starting with a lower case letter"):
        service(replication_controller("kubia", container("kubia", "x", 80), 1), "1st")


def test_expose_takes_ports_selector_and_labels_from_the_controller() -> None:
    controller = replication_controller("kubia", container("kubia", "x", 8080), 3)
    obj = service(controller, "kubia-http", "LoadBalancer")
    assert obj.spec.type == "LoadBalancer"
    assert dict(obj.spec.selector) == {"run": "kubia"}
    assert dict(obj.metadata.labels) == {"run": "kubia"}
    [port] = obj.spec.ports
    assert (port.port, port.targetPort.intVal, port.protocol) == (8080, 8080, "TCP")


def test_expose_can_map_a_port_to_a_named_one() -> None:
    controller = replication_controller("kubia", container("kubia", "x", 8080), 3)
    obj = service(controller, "web", ports=[80], target="http")
    assert obj.spec.ports[0].port == 80
    assert obj.spec.ports[0].targetPort.strVal == "http"


def test_expose_of_several_ports_names_them() -> None:
    run = container("kubia", "x", 8080)
    run.ports.add(containerPort=9090)
    obj = service(replication_controller("kubia", run, 1), "web")
    assert [(port.name, port.port) for port in obj.spec.ports] == [("port-1", 8080), ("port-2", 9090)]


def test_expose_reads_a_deployments_label_selector() -> None:
    deployment = apps.Deployment()
    deployment.spec.selector.matchLabels["app"] = "web"
    obj = service(deployment, "web", ports=[80])
    assert dict(obj.spec.selector) == {"app": "web"}


def test_expose_without_any_port_is_refused() -> None:
    with pytest.raises(CtlError, match="couldn't find port"):
        service(replication_controller("kubia", container("kubia", "x"), 1), "web")


def test_expose_of_a_kind_without_selector_is_refused() -> None:
    with pytest.raises(CtlError, match="cannot expose"):
        service(core.ConfigMap(), "web", ports=[80])


def test_pairs_are_read_from_repeated_and_comma_separated_flags() -> None:
    assert parse_pairs(["a=1,b=2", "c="], "--labels") == {"a": "1", "b": "2", "c": ""}
    with pytest.raises(CtlError, match="KEY=VALUE"):
        parse_pairs(["a"], "--labels")


def test_autoscale_accepts_percentages_and_quantities() -> None:
    obj = to_json(autoscaler(by_name("deploy"), "kubia", "kubia", 2, 5, {"cpu": "80%", "memory": "200"}))
    assert obj["spec"]["scaleTargetRef"] == {"apiVersion": "apps/v1", "kind": "Deployment", "name": "kubia"}
    assert [metric["resource"] for metric in obj["spec"]["metrics"]] == [
        {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}},
        {"name": "memory", "target": {"type": "AverageValue", "averageValue": "200Mi"}},
    ]
    assert not autoscaler(by_name("rc"), "a", "a", None, 2, {"cpu": ""}).spec.metrics  # the server sets the default
    with pytest.raises(CtlError, match=r"--cpu 'much' is not a quantity.* or a percentage as in 80%"):
        autoscaler(by_name("rc"), "a", "a", None, 2, {"cpu": "much"})
