"""``ctl top`` does not present unknown usage as no usage."""

from types import SimpleNamespace

import pytest

from knarr.control.client import errors
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import metrics_v1_pb2, metrics_v1beta1_pb2
from knarr.protos.k8s.metrics_v1_pb2 import NodeMetrics, PodMetrics

USAGE = {"cpu": {"string": "1"}, "memory": {"string": "1Gi"}}
OBJECTS = [
    *(core.Node(metadata={"name": name}, status={"allocatable": USAGE}) for name in ("fine", "silent")),
    *(
        core.Pod(metadata={"name": name, "labels": {"on": name}}, spec={"nodeName": name}, status={"phase": "Running"})
        for name in ("fine", "silent")
    ),
    NodeMetrics(metadata={"name": "fine"}, usage=USAGE),
    PodMetrics(metadata={"name": "fine", "labels": {"on": "fine"}}, containers=[{"name": "c", "usage": USAGE}]),
]


class Client:
    """A cluster that serves one version of the metrics API."""

    def __init__(self, version):
        self.version = version

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        pass

    async def list(self, message, namespace="", label_selector="", field_selector=""):
        name = message.__name__
        if getattr(self.version, name, message) is not message:
            raise errors.NotFound("the server could not find the requested resource")
        items = [message.FromString(obj.SerializeToString()) for obj in OBJECTS if type(obj).__name__ == name]
        selected = [obj for obj in items if label_selector in ("", f"on={obj.metadata.labels.get('on')}")]
        if field_selector.startswith("spec."):
            selected = [obj for obj in selected if field_selector == f"spec.nodeName={obj.spec.nodeName}"]
        return SimpleNamespace(items=selected)

    async def get(self, message, name, namespace=""):
        for obj in (await self.list(message)).items:
            if obj.metadata.name == name:
                return obj
        raise errors.NotFound(f"{name} not found")


@pytest.fixture(params=[metrics_v1_pb2, metrics_v1beta1_pb2], ids=["v1", "v1beta1"])
def top(monkeypatch, capfd, request):
    monkeypatch.setattr(Context, "client", lambda *_, **__: Client(request.param))

    def output(*words):
        run(["--namespace=default", "top", *words])
        return capfd.readouterr()

    return output


def test_a_silent_node_has_a_row(top):
    rows = [line.split() for line in top("nodes", "--no-headers").out.splitlines()]
    assert rows == [["fine", "1000m", "100%", "1024Mi", "100%"], ["silent", *["<unknown>"] * 4]]


def test_a_field_selector_applies_to_the_pods(top):
    assert top("pods", "--no-headers", "--field-selector=spec.nodeName=fine").out.split() == ["fine", "1000m", "1024Mi"]
    assert top("pods", "--field-selector=spec.nodeName=other").out == ""


def test_omitted_pods_are_reported(top):
    assert top("pods").err == "Warning: metrics not available for pods on silent\n"
    assert top("pods", "-l", "on=fine").err == ""
    assert top("pods", "-l", "on=other").err == "No resources found in default namespace.\n"


@pytest.mark.parametrize("line", ["pods -l on=silent", "pod silent", "node silent"])
def test_without_any_metrics_the_command_fails(top, line):
    with pytest.raises(CtlError, match=r"metrics not available for .* silent"):
        top(*line.split())
