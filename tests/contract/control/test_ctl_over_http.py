"""``ctl`` with a kubeconfig, as for any Kubernetes cluster, prints what kubectl prints."""

import json
import re
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from support import preloaded
from support.waiting import until

Kubectl = Callable[..., subprocess.CompletedProcess[str]]

OBJECTS = """
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}, annotations: {note: hello}}
spec: {containers: [{name: c, image: nginx, ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {level: debug}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, labels: {app: shop}}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: c, image: nginx}]}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8080}]}
"""

READS = """
    get pods,services,deployments -o wide
    get deployment shop -o yaml
    get pods -o json
    get pods nope
    get deployments,services -o custom-columns=A:.metadata.labels,B:.spec.ports,C:.spec.selector,D:.spec.ports[*].port
    describe service shop
    rollout history deployment/shop
"""


@pytest.fixture(scope="module")
def over_http(rest_url: str, workdir: Path) -> Kubectl:
    """Run ctl with a kubeconfig that has only the HTTP API."""
    config = workdir / "kubeconfig"
    context = {"name": "c", "context": {"cluster": "c"}}
    clusters = [{"name": "c", "cluster": {"server": rest_url}}]
    config.write_text(json.dumps({"clusters": clusters, "contexts": [context], "current-context": "c"}))

    def run(*arguments: str, stdin: str | None = None) -> subprocess.CompletedProcess[str]:
        return preloaded.run(["knarr.ctl", f"--config={config}", *arguments], stdin)

    return run


@pytest.fixture(scope="module", autouse=True)
def objects(kubectl: Kubectl) -> None:
    kubectl("create", "-f", "-", stdin=OBJECTS)


def test_ctl_prints_the_same_as_kubectl(over_http: Kubectl, kubectl: Kubectl) -> None:
    for line in READS.strip().splitlines():
        result = over_http(*line.split())
        assert _without_ages(result.stdout) == _without_ages(kubectl(*line.split(), code=result.returncode).stdout), (
            line
        )


def test_explain_prints_the_same_over_http_as_over_grpc(over_http: Kubectl, ctl: Kubectl, rest_url: str) -> None:
    def is_same(*args: str) -> bool:
        result = over_http(*args)
        assert result.returncode == 0, args
        assert _without_cluster_flags(result.stdout) == _without_cluster_flags(ctl(*args).stdout)
        return True

    for args in (
        ("why", "pod/web"),
        ("why", "deployment/shop"),
        ("tree", "service/shop"),
        ("tree", "deployment/shop"),
    ):
        # An explanation changes when its object is no longer new, which may happen between the two commands.
        until(partial(is_same, *args), retry_on=AssertionError)
    error = over_http("history", "pod/web").stderr
    assert "needs knarr's API server" in error
    assert f"is running at {rest_url}\n" in over_http("cluster-info").stdout


def _without_cluster_flags(text: str) -> str:
    """Remove the flags with which suggested commands select the cluster, because each client has its own."""
    return re.sub(r" --(kubeconfig|config|server|state-dir) \S+", "", text)


def _without_ages(text: str) -> str:
    """Remove ages, which may differ by a second and change the width of their column."""
    return re.sub(r" +", " ", re.sub(r"\b(\d+[ms])+\b", "AGE", text))
