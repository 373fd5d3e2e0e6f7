"""Pods as a cluster has them: a few replicas each of many apps. Identical pods would measure mostly caches. Pure."""

import random
from typing import Any

REPLICAS = 5
DESCRIPTION = (
    f"The pods are {REPLICAS} replicas each of apps that differ in labels, images, variables, ports, probes, volumes "
    "and resources."
)


def pod(name: str, number: int, **spec: Any) -> dict[str, Any]:
    """The pod with this number, with additional fields in its spec."""
    app = f"app-{number // REPLICAS}"
    rng = random.Random(app)
    containers = [_container(rng, name) for name in (app, "sidecar")[: rng.choice((1, 1, 1, 2))]]
    if rng.random() < 0.5:
        spec["volumes"] = [{"name": "data", **rng.choice(({"emptyDir": {}}, {"configMap": {"name": app}}))}]
        containers[0]["volumeMounts"] = [{"name": "data", "mountPath": f"/var/lib/{app}"}]
    metadata = {
        "name": name,
        "labels": {"app": app, "pod-template-hash": rng.randbytes(5).hex()},
        "annotations": {"checksum/config": rng.randbytes(32).hex()},
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {**spec, "containers": containers}}


def _container(rng: random.Random, name: str) -> dict[str, Any]:
    port = rng.randrange(1024, 10_000)
    memory = rng.randrange(16, 512, 16)
    variables = rng.sample(range(100), rng.randrange(7))
    container = {
        "name": name,
        "image": f"{name}:1.{rng.randrange(30)}",
        "env": [{"name": f"SETTING_{number}", "value": rng.randbytes(8).hex()} for number in variables],
        "ports": [{"containerPort": port}],
        "resources": {
            "requests": {"cpu": f"{rng.randrange(10, 250, 10)}m", "memory": f"{memory}Mi"},
            "limits": {"memory": f"{2 * memory}Mi"},
        },
    }
    if rng.random() < 0.5:
        container["readinessProbe"] = {"httpGet": {"path": "/ready", "port": port}}
    return container
