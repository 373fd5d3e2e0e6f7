"""Several nodes on one host."""

import json
import os
import signal
import urllib.request
from collections.abc import Iterator
from contextlib import suppress

import pytest
from support.abilities import require_root
from support.waiting import until

from knarr.ctl.lab.cluster import Cluster
from knarr.ctl.local.host import processes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.settings_file import read_settings

SERVE = "mkdir /www; echo %s >/www/index.html; httpd -p 127.0.0.1:%d -h /www; exec httpd -f -p %d -h /www"
NODE_NAME = {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    require_root()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KNARR_TEST_NODE_PORTS", "all")  # the tests connect to the first node's address
        instance = Cluster(nodes=2)
    with instance as running:
        yield running


def daemon_set(name: str, script: str, container: dict, **spec: object) -> dict:
    command = ["busybox", "sh", "-c", script.replace("httpd", "busybox httpd").replace("mkdir", "busybox mkdir")]
    containers = [{"name": "c", "image": "busybox:host", "command": command, "env": [NODE_NAME], **container}]
    template = {
        "metadata": {"labels": {"app": name}},
        "spec": {"containers": containers, "terminationGracePeriodSeconds": 0, **spec},
    }
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": name}, "spec": spec}


def fetch(address: str) -> str:
    with suppress(OSError), urllib.request.urlopen(f"http://{address}/", timeout=10) as response:
        return response.read().decode().strip()
    return ""


def test_each_node_has_its_own_host_network_and_host_ports(cluster: Cluster) -> None:
    public, private, host_port = (cluster.port_offset + number for number in (9100, 9101, 9102))
    probes = {
        "startupProbe": {
            "tcpSocket": {"host": "localhost", "port": private},
            "periodSeconds": 1,
            "failureThreshold": 99,
        },
        "readinessProbe": {"httpGet": {"host": "127.0.0.1", "port": private}, "periodSeconds": 1},
    }
    script = SERVE % ("$(busybox hostname)", private, public)
    service = {"type": "NodePort", "selector": {"app": "hostnet"}, "ports": [{"port": 80, "targetPort": public}]}
    items = [
        daemon_set("hostnet", script, probes, hostNetwork=True, dnsPolicy="ClusterFirstWithHostNet"),
        daemon_set("hostport", SERVE % ("$NODE", 81, 80), {"ports": [{"containerPort": 80, "hostPort": host_port}]}),
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hostnet"}, "spec": service},
    ]
    cluster.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    cluster.ctl("apply", "-f", "-", stdin=manifest)
    for name in ("hostnet", "hostport"):
        cluster.ctl("rollout", "status", f"daemonset/{name}", "--timeout=90s")
    first, second = sorted(cluster.get("pods", "-l", "app=hostnet")["items"], key=lambda pod: pod["spec"]["nodeName"])
    name, address = second["spec"]["nodeName"], second["status"]["hostIP"]
    node_port = cluster.get("service", "hostnet")["spec"]["ports"][0]["nodePort"]

    def check_from_the_host() -> None:
        for pod in (first, second):
            assert pod["status"]["podIP"] == pod["status"]["hostIP"]
            until(lambda pod=pod: fetch(f"{pod['status']['hostIP']}:{host_port}") == pod["spec"]["nodeName"])
        assert until(lambda: fetch(f"{first['status']['hostIP']}:{public}")) != name  # no probe checks this port
        assert until(lambda: fetch(f"{address}:{public}")) == name
        until(lambda: fetch(f"{address}:{node_port}"))

    check_from_the_host()
    settings = read_settings(cluster.layout)
    [runtime] = (
        component
        for component in components(LocalCluster(cluster.layout, settings))
        if component.name == "cri_runtime-2"
    )
    os.kill(processes.find(runtime, cluster.layout).pid, signal.SIGKILL)
    until(lambda: not processes.find(runtime, cluster.layout))
    cluster.up()
    check_from_the_host()

    own = (f"127.0.0.1:{host_port}", f"{address}:{host_port}", f"127.0.0.1:{private}")
    services = ("hostnet", f"{address}:{node_port}", f"{first['status']['hostIP']}:{node_port}")
    script = "; ".join(f"busybox wget -qO- http://{target}/" for target in (*own, *services))
    pages = cluster.ctl("exec", second["metadata"]["name"], "--", "busybox", "sh", "-ec", script).split()
    assert (pages[:3], len(pages)) == ([name] * 3, 6)
    assert cluster.get("pod", second["metadata"]["name"])["status"]["containerStatuses"][0]["restartCount"] == 0
    cluster.ctl("delete", "-f", "-", "--wait=false", stdin=manifest)


def test_a_local_node_port_gives_pods_of_other_nodes_only_its_own_backends(cluster: Cluster) -> None:
    service = {"type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"app": "local"}}
    items = [
        daemon_set("local", SERVE % ("$NODE", 81, 80), {}),
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": "local"},
            "spec": service | {"ports": [{"port": 80}]},
        },
    ]
    cluster.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    cluster.ctl("apply", "-f", "-", stdin=manifest)
    cluster.ctl("rollout", "status", "daemonset/local", "--timeout=90s")
    first, second = sorted(cluster.get("pods", "-l", "app=local")["items"], key=lambda pod: pod["spec"]["nodeName"])
    port = cluster.get("service", "local")["spec"]["ports"][0]["nodePort"]

    def backends(client: dict, target: dict) -> list[str]:
        """The nodes of the backends that respond to four requests to the node of ``target``."""
        request = f"busybox timeout 2 busybox wget -qO- http://{target['status']['hostIP']}:{port}/ || exit 0; "
        return sorted(cluster.ctl("exec", client["metadata"]["name"], "--", "busybox", "sh", "-c", request * 4).split())

    nodes = [pod["spec"]["nodeName"] for pod in (first, second)]
    for client, target in ((first, second), (second, first)):
        until(lambda client=client: {*backends(client, client)} == {*nodes})  # its own node is not external
        until(lambda client=client, target=target: backends(client, target) == [target["spec"]["nodeName"]] * 4)
    assert {fetch(f"{second['status']['hostIP']}:{port}") for _ in range(4)} == {nodes[1]}  # the host is the first node
    only_first = {"spec": {"selector": {"only": "this"}}}
    cluster.ctl("label", "pod", first["metadata"]["name"], "only=this")
    cluster.ctl("patch", "service", "local", "-p", json.dumps(only_first))
    until(lambda: backends(second, second) == nodes[:1] * 4 and backends(first, second) == [])
    cluster.ctl("delete", "-f", "-", "--wait=false", stdin=manifest)
