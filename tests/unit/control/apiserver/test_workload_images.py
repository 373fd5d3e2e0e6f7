"""The images that a workload references."""

import asyncio
import json
from typing import Any

import pytest

from knarr.control.api import errors
from knarr.control.api.pods.images import KINDS, images_of
from knarr.control.api.serialization.custom_objects import message_class, set_content
from knarr.control.api.serialization.decode import from_json
from knarr.control.client import Client
from knarr.protos.k8s.apps_v1_pb2 import ControllerRevision
from knarr.protos.k8s.core_v1_pb2 import PodTemplate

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
def test_containers_init_containers_and_image_volumes_are_included(kind: Any) -> None:
    body = BODIES.get(kind.message.DESCRIPTOR.name, {"spec": TEMPLATE})
    assert images_of(from_json(body, kind.message)) == {"app:1", "init:1", "data:1"}


@pytest.mark.parametrize("data", [{}, [], {"spec": {"template": {"spec": {"containers": [1]}}}}])
def test_a_revision_of_another_controller_may_have_any_content(data: object) -> None:
    revision = ControllerRevision()
    revision.data.raw = json.dumps(data).encode()
    assert images_of(revision) == set()


@pytest.mark.parametrize(
    ("spec", "images"),
    [
        ({"workers": [TEMPLATE]}, {"app:1", "init:1", "data:1"}),
        ({"imageName": "a:1", "sidecarImage": "b:1", "images": ["c:1"]}, {"a:1", "b:1", "c:1"}),
        ({"image": {"repository": "a", "tag": "1", "pullPolicy": "Never"}}, {"a:1"}),
        ({"imagePullSecrets": [{"name": "login"}], "image": "not a name", "images": [None, 1]}, set()),
    ],
)
def test_a_custom_resource_may_name_images_anywhere(spec: Any, images: set[str]) -> None:
    obj = message_class("example_test_v1_Pod")()
    set_content(obj, {"spec": spec})
    assert images_of(obj) == images


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_a_node_can_watch_workload_images_but_a_user_without_a_role_cannot(
    store: Any, authority: Any, make_server: Any
) -> None:
    server = make_server(store.url, authority.issue("kube-apiserver", "system:masters"))
    await server.start()
    try:
        async with (
            Client(server.address, authority.issue("admin", "system:masters")) as admin,
            Client(server.address, authority.issue("system:node:n1", "system:nodes")) as node,
            Client(server.address, authority.issue("guest")) as guest,
        ):
            change = asyncio.create_task(node.workload_images([]))
            await admin.create(
                from_json({"metadata": {"name": "app", "namespace": "default"}, **TEMPLATE}, PodTemplate)
            )
            assert await change == await admin.workload_images() == ["app:1", "data:1", "init:1"]
            with pytest.raises(errors.Forbidden):
                await guest.workload_images()
            await admin.delete(PodTemplate, "app", namespace="default")
            assert await node.workload_images() == []
    finally:
        await server.stop()
