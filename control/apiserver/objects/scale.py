"""The scale subresource: the replicas of any workload, read and set as an autoscaling/v1 Scale.

This module is pure (it does no I/O).
"""

from typing import Any

from knarr.control.api.formats import selectors
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.custom_objects import content_of, set_content
from knarr.control.api.serialization.scalars import JSON
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale

REPLICAS = ".spec.replicas"


def to_scale(kind: Kind, obj: Any) -> Scale:
    """The Scale of a workload: its identity, its desired and current replicas, and its selector as text."""
    scale = Scale()
    for name in ("name", "namespace", "uid", "resourceVersion"):
        setattr(scale.metadata, name, getattr(obj.metadata, name))
    scale.metadata.creationTimestamp.CopyFrom(obj.metadata.creationTimestamp)
    if kind.custom:
        paths = kind.custom.version.subresources.scale
        content = content_of(obj)
        scale.spec.replicas = _number(content, paths.specReplicasPath)
        scale.status.replicas = _number(content, paths.statusReplicasPath)
        scale.status.selector = str(_find(content, paths.labelSelectorPath) or "")
        return scale
    scale.spec.replicas = obj.spec.replicas
    scale.status.replicas = obj.status.replicas
    scale.status.selector = str(_selector(kind, obj))
    return scale


def set_replicas(kind: Kind, obj: Any, replicas: int) -> None:
    """Set the number of replicas that a workload should have."""
    if kind.custom is None:
        obj.spec.replicas = replicas
        return
    content = content_of(obj)
    *parents, last = _steps(kind.custom.version.subresources.scale.specReplicasPath)
    parent = content
    for name in parents:
        parent = parent.setdefault(name, {})
    parent[last] = replicas
    set_content(obj, content)


def config_of(kind: Kind, scale_config: JSON) -> JSON:
    """Convert the apply configuration of a Scale to an equivalent configuration for its workload."""
    config = _find(scale_config, REPLICAS)
    for name in reversed(_steps(kind.custom.version.subresources.scale.specReplicasPath if kind.custom else REPLICAS)):
        config = None if config is None else {name: config}
    metadata = {name: _find(scale_config, f".metadata.{name}") for name in ("name", "resourceVersion")}
    return {**(config or {}), "apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata}


def _selector(kind: Kind, obj: Any) -> selectors.Selector:
    if kind.kind == "ReplicationController":
        return selectors.from_labels(obj.spec.selector)
    return selectors.from_message(obj.spec.selector)


def _steps(path: str) -> list[str]:
    """The field names in a path such as ``.spec.replicas``."""
    return path.removeprefix(".").split(".")


def _find(content: JSON, path: str) -> JSON:
    for name in _steps(path):
        content = content.get(name) if isinstance(content, dict) else None
    return content


def _number(content: JSON, path: str) -> int:
    value = _find(content, path)
    return value if type(value) is int and abs(value) < 2**31 else 0
