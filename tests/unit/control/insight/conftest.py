"""Cluster views built from manifests: the input of an explanation."""

from collections.abc import Callable
from typing import Any

import pytest
from support.advice import parse_advice

from knarr.control.api.codec import from_yaml_documents
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.insight.cluster_view import ClusterView
from knarr.protos.knarr import insight_pb2 as pb

NOW_S = 1_700_000_000.0

NODE = """
apiVersion: v1
kind: Node
metadata: {name: %s, labels: {%s}}
spec: {%s}
status:
  allocatable: {cpu: "2", memory: 4Gi, pods: "110"}
  conditions: [{type: Ready, status: "True"}]
"""


@pytest.fixture(autouse=True)
def check_advice(monkeypatch: pytest.MonkeyPatch) -> None:
    """Parse each command that any explanation in these tests suggests."""
    step = pb.Step

    def checked_step(command: str, purpose: str) -> Any:
        parse_advice(command.replace("=PORT", "=80"))
        return step(command=command, purpose=purpose)

    monkeypatch.setattr(pb, "Step", checked_step)


@pytest.fixture
def make_world() -> Callable[..., ClusterView]:
    """A view of the objects in a multi-document YAML string. The caller may not list the kinds in ``hidden``."""

    def make(text: str, hidden: tuple[str, ...] = ()) -> ClusterView:
        objects = from_yaml_documents(text)
        for number, obj in enumerate(objects):
            set_defaults(obj)
            obj.metadata.uid = obj.metadata.uid or str(number)
            if by_message(obj).namespaced:
                obj.metadata.namespace = obj.metadata.namespace or "default"

        def read(kind: Any, namespace: str) -> list[Any] | None:
            if kind.plural in hidden:
                return None
            of_kind = [obj for obj in objects if by_message(obj) == kind]
            return [obj for obj in of_kind if namespace in ("", obj.metadata.namespace)]

        return ClusterView(read, NOW_S)

    return make


@pytest.fixture
def node() -> Callable[..., str]:
    """The manifest of a node, with labels and spec in YAML's flow style."""
    return lambda name, labels="", spec="": NODE % (name, labels, spec)
