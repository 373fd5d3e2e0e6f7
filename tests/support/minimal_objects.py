"""Builders of minimal objects, for tests of the apiserver."""

from typing import Any

from knarr.control.api.codec import from_json
from knarr.protos.k8s import core_v1_pb2 as core


def pod(name: str = "web", **spec: Any) -> core.Pod:
    return from_json(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "namespace": "default", "labels": {"app": name}},
            "spec": {"containers": [{"name": "c", "image": "kubia"}], **spec},
        }
    )


def config_map(name: str, **data: str) -> core.ConfigMap:
    return from_json(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"}, "data": data}
    )


def controller(name: str, replicas: int = 1) -> core.ReplicationController:
    template = {
        "metadata": {"labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "image": "kubia"}]},
    }
    return from_json(
        {
            "apiVersion": "v1",
            "kind": "ReplicationController",
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"replicas": replicas, "template": template},
        }
    )
