"""Which images an object names."""

import json
from typing import Any

import pytest

from control.api.decode import from_json
from control.apiserver.objects.workload_images import KINDS, images_of
from protos.k8s.apps_v1_pb2 import ControllerRevision

SPEC = {
    "containers": [{"name": "app", "image": "app:1"}],
    "initContainers": [{"name": "init", "image": "init:1"}],
    "volumes": [{"name": "data", "image": {"reference": "data:1"}}, {"name": "scratch", "emptyDir": {}}],
}
TEMPLATE = {"template": {"spec": SPEC}}
BODIES = {
    "Pod": {"spec": SPEC},
    "PodTemplate": TEMPLATE,
    "CronJob": {"spec": {"jobTemplate": {"spec": TEMPLATE}}},
    "ControllerRevision": {"data": {"spec": TEMPLATE}},
}


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.plural)
def test_containers_init_containers_and_image_volumes_count(kind: Any) -> None:
    body = BODIES.get(kind.message.DESCRIPTOR.name, {"spec": TEMPLATE})
    assert images_of(from_json(body, kind.message)) == {"app:1", "init:1", "data:1"}


@pytest.mark.parametrize("data", [{}, [], {"spec": {"template": {"spec": {"containers": [1]}}}}])
def test_a_revision_of_another_controller_may_have_any_content(data: object) -> None:
    revision = ControllerRevision()
    revision.data.raw = json.dumps(data).encode()
    assert images_of(revision) == set()
