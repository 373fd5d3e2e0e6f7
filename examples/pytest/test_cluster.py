"""Tests of an app on a real cluster, of as many nodes as pytest.ini says: ``pytest examples/pytest``."""

from collections.abc import Iterator

import pytest

from knarr import Namespace, TemporaryCluster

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
def web(knarr_session: TemporaryCluster) -> Iterator[Namespace]:
    """A namespace for all tests of this file, with a web server on every node."""
    with knarr_session.namespace() as namespace:
        namespace.ctl("image", "from-host", "python3", "--tag", "python:host")
        namespace.apply(WEB, SERVICE)
        yield namespace


def request(web: Namespace, pod: dict, host: str) -> None:
    """Send a request to the web server at ``host`` from inside a pod."""
    program = f"import urllib.request; urllib.request.urlopen('http://{host}:8000', timeout=10).read()"
    web.exec(f"pod/{pod['metadata']['name']}", "python3", "-c", program)


def test_every_node_runs_one(knarr_session: TemporaryCluster, web: Namespace) -> None:
    assert len({pod["spec"]["nodeName"] for pod in web.get("pods")}) == knarr_session.nodes


def test_pods_reach_each_other_across_nodes(web: Namespace) -> None:
    pods = web.get("pods")
    for pod in pods:
        for other in pods:
            request(web, pod, other["status"]["podIP"])


def test_the_service_is_found_by_its_name_from_every_node(web: Namespace) -> None:
    for pod in web.get("pods"):
        request(web, pod, "web")
