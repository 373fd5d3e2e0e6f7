"""The admission policy with which the test kit keeps pods from pulling an image that a test has built."""

import pytest

from knarr.control.api.serialization.documents import from_json
from knarr.control.client import Client
from knarr.ctl.testkit.pull_policy import policy_objects


@pytest.mark.parametrize(
    ("tag", "same", "other"),
    [
        ("shop", "docker.io/library/shop:latest", "shop:1"),
        ("docker.io/me/shop:latest", "me/shop", "shop"),
        ("localhost:5000/shop", "localhost:5000/shop:latest", "localhost:5000/shop2"),
    ],
)
async def test_only_the_built_image_is_not_pulled(client: Client, tag: str, same: str, other: str) -> None:
    for document in policy_objects(tag):
        await client.create(from_json(document))
    containers = [
        {"name": "a", "image": other, "imagePullPolicy": "Always"},
        {"name": "b", "image": same},
        {"name": "c", "image": tag, "imagePullPolicy": "Never"},
    ]
    spec = {"containers": containers, "initContainers": [{"name": "i", "image": tag, "imagePullPolicy": "Always"}]}
    metadata = {"name": "p", "namespace": "default"}
    pod = await client.create(from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
    policies = [(item.name, item.imagePullPolicy) for item in (*pod.spec.initContainers, *pod.spec.containers)]
    assert policies == [("i", "IfNotPresent"), ("a", "Always"), ("b", "IfNotPresent"), ("c", "Never")]
