"""Generates the JSON of objects whose fields have the right types, but need not make sense together."""

from random import Random
from typing import Any

from knarr.control.api.codec import class_of
from knarr.control.api.serialization.fields import Field, fields_of
from knarr.protos.k8s.autoscaling_v2_pb2 import HorizontalPodAutoscalerCondition, MetricStatus, MetricValueStatus

VALUES = {
    "string": ("", "cpu", "True", "Ready", "a/b", "no", "1e3", "0o7", "<<", "=", " é<&>\n", "\0\x85\u2028😀", "50%"),
    "bool": (False, True),
    "int32": (0, 1, 50, -1, 2**31 - 1),
    "int64": (0, 1, -1, 2**63 - 1),
    "double": (0, 0.5, 1e300),
    "bytes": ("", "/wA="),
    "time": ("0001-01-01T00:00:01Z", "2026-01-01T00:00:00Z", "9999-12-31T23:59:59Z"),
    "microtime": ("1969-01-01T00:00:00.000001Z", "9999-12-31T23:59:59.999999Z"),
    "duration": ("0s", "-1h"),
    "quantity": ("0", "1500m", "1Gi", "-1", "1e18"),
    "verbs": ([], ["get"]),
    "intorstring": (0, -1, "", "50%", "http"),
}
"""The values of each scalar type, and of each message that is a scalar in JSON."""
DEPTH_MAX = 6


def random_json(message: type, random: Random, depth: int = 0) -> Any:
    """Return a value for a protobuf class. The deeper a field is, the less likely it is to be set."""
    fields = fields_of(message.DESCRIPTOR)
    if fields.special:
        return random.choice(VALUES.get(fields.special, [{}]))
    chance = 0 if depth > DEPTH_MAX else min(0.75, 16 / (1 + depth * len(fields.members)))
    chosen = [field for _, field in fields.members.values() if random.random() < chance]
    return {field.json: _field_value(field, random, depth + 1) for field in chosen}


def random_autoscaler(random: Random) -> dict:
    """Return an autoscaler of autoscaling/v2 with a valid spec. Nothing validates its current metrics or conditions."""
    web = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    hits = {"metric": {"name": "hits", "selector": random.choice([None, {}, {"matchLabels": {"a": "b"}}])}}
    value = {"type": "Value", "value": "1500m"}
    average = {"type": "AverageValue", "averageValue": "1Ki"}
    share = {"type": "Utilization", "averageUtilization": 50}
    sources = [
        ("Resource", {"name": "cpu"}, [share, share, average]),
        ("Resource", {"name": "memory"}, [share, average]),
        ("ContainerResource", {"name": "cpu", "container": "app"}, [share, average]),
        ("Pods", hits, [average, value | average]),
        ("Object", hits | {"describedObject": web}, [value, average, value | average]),
        ("External", hits, [value, average]),
    ]
    metrics = [
        {"type": type_, type_[0].lower() + type_[1:]: source | {"target": random.choice(targets)}}
        for type_, source, targets in random.sample(sources, random.randrange(4))
    ]
    rules = {"tolerance": "50m", "policies": [{"type": "Pods", "value": 1, "periodSeconds": 9}]}
    behavior = random.choice([None, {}, {"scaleUp": rules}, {"scaleDown": {"stabilizationWindowSeconds": 0}}])
    cpu = {"type": "Resource", "resource": {"name": "cpu", "current": random_json(MetricValueStatus, random)}}
    current = random.sample([{}, cpu, {"type": "Pods"}, random_json(MetricStatus, random)], random.randrange(4))
    conditions = [random_json(HorizontalPodAutoscalerCondition, random)]
    conditions[0].pop("observedGeneration", None)  # the reference of the comparisons is older than this field
    return {
        "spec": {"scaleTargetRef": web, "maxReplicas": 3, "metrics": metrics, "behavior": behavior},
        "status": {"currentMetrics": current, "conditions": conditions},
    }


def _field_value(field: Field, random: Random, depth: int) -> Any:
    def one() -> Any:
        if field.message:
            return random_json(class_of(field.message), random, depth)
        return random.choice(field.enum or VALUES[field.scalar])

    if field.map:
        return {random.choice(VALUES["string"]): one()}
    return [one() for _ in range(random.randrange(3))] if field.repeated else one()
