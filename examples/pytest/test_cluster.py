"""Tests of an app on a real cluster, of as many nodes as pytest.ini says: ``pytest examples/pytest``."""

import json

import pytest

from knarr import Cluster

SERVER = "import http.server as h; h.ThreadingHTTPServer(('', 8000), h.SimpleHTTPRequestHandler).serve_forever()"
WEB = {
    "apiVersion": "apps/v1",
    "kind": "DaemonSet",
    "metadata": {"name": "web"},
    "spec": {
        "selector": {"matchLabels": {"app": "web"}},
        "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {
                "containers": [
                    {
                        "name": "web",
                        "image": "python:host",
                        "command": ["python3", "-c", SERVER],
                        "readinessProbe": {"tcpSocket": {"port": 8000}, "periodSeconds": 1},
                    }
                ]
            },
        },
    },
}
SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "web"},
    "spec": {"selector": {"app": "web"}, "ports": [{"port": 8000}]},
}


@pytest.fixture(scope="module")
def web(knarr_cluster: Cluster) -> list[dict]:
    """The pods of a web server that runs on every node."""
    knarr_cluster.ctl("image", "from-host", "python3", "--tag", "python:host")
    for manifest in (WEB, SERVICE):
        knarr_cluster.ctl("apply", "-f", "-", stdin=json.dumps(manifest))
    knarr_cluster.ctl("rollout", "status", "daemonset/web", "--timeout=60s")
    return knarr_cluster.get("pods", "--selector=app=web")["items"]


def get(cluster: Cluster, pod: dict, host: str) -> None:
    """Ask the web server at ``host`` from inside a pod."""
    ask = f"import urllib.request; urllib.request.urlopen('http://{host}:8000', timeout=10).read()"
    cluster.ctl("exec", pod["metadata"]["name"], "--", "python3", "-c", ask)


def test_every_node_runs_one(knarr_cluster: Cluster, web: list[dict]) -> None:
    assert len({pod["spec"]["nodeName"] for pod in web}) == knarr_cluster.nodes


def test_pods_reach_each_other_across_nodes(knarr_cluster: Cluster, web: list[dict]) -> None:
    for pod in web:
        for other in web:
            get(knarr_cluster, pod, other["status"]["podIP"])


def test_the_service_is_found_by_its_name_from_every_node(knarr_cluster: Cluster, web: list[dict]) -> None:
    for pod in web:
        get(knarr_cluster, pod, "web")
