"""The parts of the scenarios' objects."""

from typing import Any

from support.controller_scenarios.cluster import Cluster, Json

LABELS = {"tier": "shop"}
SELECTOR = {"matchLabels": LABELS}
CLAIM = {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "5Mi"}}}


def pod(image: str = "v1", cpu: str = "", **spec: Any) -> Json:
    resources = {"requests": {"cpu": cpu}} if cpu else {}
    return {"containers": [{"name": "app", "image": image, "resources": resources}], **spec}


def template(image: str = "v1", **spec: Any) -> Json:
    return {"template": {"metadata": {"labels": LABELS}, "spec": pod(image, **spec)}}


def workload(**spec: Any) -> Json:
    return {"selector": SELECTOR, **template(), **spec}


def job(image: str, **spec: Any) -> Json:
    return {**template(image, restartPolicy="Never"), **spec}


def has_reason(cluster: Cluster, target: str, type_: str, reason: str) -> bool:
    """Whether the object has a condition with this type and reason."""
    conditions = cluster.get(target)["status"].get("conditions", ())
    return any((condition["type"], condition.get("reason")) == (type_, reason) for condition in conditions)


def is_unschedulable(cluster: Cluster, name: str) -> bool:
    return has_reason(cluster, f"pods/{name}", "PodScheduled", "Unschedulable")
