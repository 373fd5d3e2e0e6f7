"""A cluster on two hosts: the second one joins, runs pods, and leaves."""

import json
import shlex
import sys
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Network

import pytest
from support import gateway_api
from support.machines import NETWORK, Machine, Machines
from support.routing import certificate
from support.waiting import until
from support.web_pods import start_web

from knarr.proxy.hosts.lan import owner_of

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(900)]

RANGE = f"{NETWORK}.240/28"
"""Addresses on the hosts' own network."""
ELSEWHERE = "203.0.113.9"
FAR = """
apiVersion: v1
kind: Node
metadata: {name: far}
---
apiVersion: v1
kind: Service
metadata: {name: near}
spec: {type: LoadBalancer, loadBalancerIP: %s, selector: {app: web}, ports: [{port: 80}]}
"""
"""A node on a different link, and a service."""
READY = '{"status": {"addresses": [{"type": "InternalIP", "address": "%s"}], "conditions": [%s]}}'
CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: keeper}
spec:
  nodeSelector: {kubernetes.io/hostname: b}
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers: [{name: main, image: "web.invalid/busybox:host", imagePullPolicy: Never, command: [busybox, sleep, "99"]}]
"""
HOLD = """
import os, time
from pathlib import Path
from knarr.ctl.local.membership.upgrade_lock import upgrade_lock
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.cluster import LocalCluster
layout = Layout(Path(os.environ["KNARR_STATE_DIR"]))
with upgrade_lock(LocalCluster.load(layout)):
    print("held", flush=True)
    while not (layout.state_dir.parent / "go").exists():
        time.sleep(0.1)
"""
"""Holds the upgrade lock until the file ``go`` exists."""


@pytest.fixture(scope="module")
def machines() -> Iterator[list[Machine]]:
    with Machines(2) as group:
        group[0].ctl("up", "--load-balancer-range", RANGE, "--node-monitor-grace-period", "1h")
        yield group


@pytest.fixture(scope="module")
def invitation(machines: list[Machine]) -> list[str]:
    """The arguments of the join command."""
    return machines[0].ctl("token", "create", "--ttl", "1h").split()[1:]


def fetch(host: str, path: str = "") -> tuple[str, ...]:
    return ("busybox", "timeout", "10", "busybox", "wget", "-qO-", f"http://{host}/{path}")


def test_an_invalid_join_command_is_rejected_and_leaves_nothing(machines: list[Machine], invitation: list[str]) -> None:
    a, b = machines
    join, address, _, token, _, ca_hash = invitation
    rest = ("--ca-hash", ca_hash)
    wrong = {
        (address, "--token", "abc", *rest): "is not a valid token",
        (address, "--token", "aaaaaa.0123456789abcdef", *rest): "the cluster has no valid token aaaaaa",
        (address, "--token", f"{token[:7]}0123456789abcdef", *rest): "the token after the dot is wrong",
        (address, "--token", token, "--ca-hash", f"sha256:{'0' * 64}"): f"has the hash {ca_hash}, not",
        (f"{a.address}:1", "--token", token, *rest): f"nothing listens on {a.address}:1",
        (address, "--token", token, *rest, "--node-name", "a"): "the cluster already has a node a",
    }
    for args, message in wrong.items():
        assert message in b.refused(join, *args)
    assert not b.state_dir.exists()
    assert "this host has a cluster" in a.refused(*invitation)
    assert "has not joined a cluster" in a.refused("leave")


def test_a_host_joins_and_its_pods_are_reachable_from_everywhere(
    machines: list[Machine], invitation: list[str]
) -> None:
    a, b = machines
    b.add_card()
    assert "node b is Ready" in b.ctl(*invitation)
    assert "b " in b.ctl("get", "nodes")
    for machine in machines:
        machine.wait_for_status(f"{b.address}   b      Ready", is_healthy=True)
    start_web(a.state_dir, a.ctl)  # the other host gets the image from this one
    output = a.ctl(
        "get", "pods", "-l", "app=web", "-o", "jsonpath={range .items[*]}{.spec.nodeName}={.status.podIP} {end}"
    )
    pods = dict(word.split("=") for word in output.split())
    assert pods.keys() == {"a", "b"}
    service = a.ctl("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")

    def page(machine: Machine, host: str) -> str:
        return machine.run(*fetch(host), check=False).stdout.strip()

    for machine in machines:
        for node, address in pods.items():  # the pods have no readiness probe, and each proxy learns of them separately
            assert until(partial(page, machine, address), f"the pod on {node} to listen") == node
            until(lambda machine=machine, node=node: page(machine, service) == node, f"the endpoint on {node}")
        assert {machine.run(*fetch(service)).stdout.strip() for _ in range(12)} == {"a", "b"}
    for pod in a.ctl("get", "pods", "-l", "app=web", "-o", "name").split():
        responses = {a.ctl("exec", pod, "--", *fetch("web")).strip() for _ in range(4)}
        assert responses <= {"a", "b"} and responses


def test_each_host_serves_a_route_with_https(machines: list[Machine]) -> None:
    a, b = machines
    pem = a.state_dir / "shop.pem"
    manifests = a.state_dir / "gateway.json"
    pem.write_text(certificate("shop.test"))
    objects = [
        gateway_api.tls_secret("shop", pem=pem.read_text()),
        gateway_api.gateway(gateway_api.listener("https", 443, secret="shop")),
        gateway_api.route("shop", hostnames=["shop.test"]),
    ]
    manifests.write_text("\n".join(map(json.dumps, [*gateway_api.crds(), *objects])))
    a.ctl("apply", "--server-side", "-f", str(manifests))
    command = shlex.split(b.run("ctl", "url", "httproute/shop", "--timeout=60s").stderr.splitlines()[-1])
    options = ("-sf", "--max-time", "10", "--cacert", str(pem))
    assert b.run(*command, *options).stdout.strip() in ("a", "b")
    port = a.ctl("get", "service", "main-knarr", "-o", "jsonpath={.spec.ports[0].nodePort}")
    for host in machines:  # a node port is served by the proxy of its own host
        curl = ("curl", *options, "--resolve", f"shop.test:{port}:{host.address}", f"https://shop.test:{port}")
        until(lambda curl=curl: a.run(*curl, check=False).stdout.strip() in ("a", "b"))
    assert "Service web sends requests to 2 pods" in a.ctl("why", "httproute/shop")
    a.ctl("delete", "--ignore-not-found", "gateway/main", "service/main-knarr")


def test_doctor_does_not_report_the_clusters_own_routes(machines: list[Machine]) -> None:
    for machine in machines:
        assert "no other network overlaps" in machine.run("ctl", "doctor", check=False).stdout


def test_a_build_uses_a_base_image_from_another_host(machines: list[Machine]) -> None:
    a, b = machines
    a.ctl("image", "tag", "web.invalid/busybox:host", "web.invalid/base:1")
    (context := b.state_dir.parent / "context").mkdir()
    (context / "Dockerfile").write_text("ARG TAG=1\nFROM web.invalid/base:$TAG\nLABEL on=b\n")
    assert "copied web.invalid/base:1 from node a" in b.run("ctl", "image", "build", str(context)).stderr


def test_a_host_follows_an_address_change_while_its_pods_run(machines: list[Machine]) -> None:
    a, b = machines
    pod = a.ctl("get", "pods", "-l", "app=web", "--field-selector=spec.nodeName=b", "-o", "name").strip()
    address = a.ctl("get", pod, "-o", "jsonpath={.status.podIP}")
    b.move(21)
    until(lambda: b.address in a.ctl("get", "node", "b", "-o", "wide"), timeout_s=120)
    for machine in machines:
        until(lambda machine=machine: machine.run(*fetch(address), check=False).stdout.strip() == "b")
    until(lambda: a.run("ctl", "exec", pod, "--", "busybox", "true", check=False).returncode == 0)


def test_a_node_may_not_touch_the_objects_of_another(machines: list[Machine]) -> None:
    _, b = machines
    assert "forbidden" in b.refused("delete", "node", "a")
    assert "forbidden" in b.refused("create", "namespace", "mine")


def test_one_host_is_upgraded_at_a_time(machines: list[Machine]) -> None:
    a, b = machines
    newer = ("env", "PYTHONPATH=/elsewhere", "ctl", "upgrade")  # the installed code is not where it was
    with b.start(sys.executable, "-c", HOLD) as other:
        assert other.stdout is not None and other.stdout.readline() == "held\n", other.communicate()
        assert "cannot be upgraded now: b has been upgrading" in a.run(*newer, check=False).stderr
        (b.state_dir.parent / "go").touch()
    assert "NotFound" in a.refused("get", "lease", "knarr-upgrade", "-n", "kube-system")


def test_a_host_that_leaves_is_cleaned_up(machines: list[Machine]) -> None:
    a, b = machines
    (a.state_dir / "claim.yaml").write_text(CLAIM)
    a.ctl("apply", "-f", str(a.state_dir / "claim.yaml"))
    until(lambda: "Bound" in a.ctl("get", "pvc", "data"))
    for flags in ((), ("--force",)):
        assert "claim default/data in " in b.refused("leave", *flags)
    assert "SchedulingDisabled" not in a.ctl("get", "nodes")
    assert "removed all files of node b" in b.ctl("leave", "--delete-volumes")
    assert not b.state_dir.exists()
    assert b.run("ip", "route", "show", "proto", "76").stdout == ""
    assert b.run("nft", "list", "tables").stdout == ""
    assert "b " not in a.ctl("get", "nodes")


@pytest.fixture(scope="module")
def moving(machines: list[Machine]) -> str:
    """A LAN address that b owns, assigned to the service. Every host has a pod."""
    a, b = machines
    b.ctl(*a.ctl("token", "create").split()[1:])
    a.ctl("rollout", "status", "daemonset/web", "--timeout=120s")
    addresses = [str(address) for address in IPv4Network(RANGE).hosts()]
    chosen = next(address for address in addresses if owner_of(address, (a.address, b.address)) == b.address)
    spec = f'{{"type": "LoadBalancer", "loadBalancerIP": "{chosen}", "externalTrafficPolicy": "Local"}}'
    a.ctl("patch", "service", "web", "-p", f'{{"spec": {spec}}}')
    get_address = ("get", "service", "web", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
    until(lambda: a.ctl(*get_address) == chosen)
    return chosen


def test_local_traffic_policy_preserves_the_client_ip_and_uses_only_the_pods_host(
    machines: list[Machine], moving: str
) -> None:
    a, b = machines
    neighbor = a.outside
    assert neighbor is not None
    port = a.ctl("get", "service", "web", "-o", "jsonpath={.spec.healthCheckNodePort}")

    def responds(node: Machine) -> bool:
        return neighbor.run(*fetch(moving), check=False).stdout.strip() == node.name

    until(lambda: responds(b))
    assert neighbor.address in neighbor.run(*fetch(moving, "cgi-bin/client")).stdout
    pod = a.ctl("get", "pods", "-l", "app=web", "--field-selector=spec.nodeName=a", "-o", "name").strip()
    a.ctl("label", pod, "only=a")
    a.ctl("patch", "service", "web", "-p", '{"spec": {"selector": {"only": "a"}}}')
    until(lambda: responds(a))
    assert '"localEndpoints": 1' in neighbor.run(*fetch(f"{a.address}:{port}")).stdout
    until(lambda: "503" in neighbor.run(*fetch(f"{b.address}:{port}"), check=False).stderr, "b's proxy to catch up")
    until(lambda: b.run(*fetch(moving), check=False).stdout.strip() == "a", "b to send requests to a")
    a.ctl("patch", "service", "web", "-p", '{"spec": {"selector": {"only": null}}}')
    until(lambda: responds(b))


def test_a_host_on_another_link_owns_no_address(machines: list[Machine], moving: str) -> None:
    a, b = machines
    addresses = [str(address) for address in IPv4Network(RANGE).hosts() if str(address) != moving]
    remote_owned = next(
        address for address in addresses if owner_of(address, (a.address, b.address, ELSEWHERE)) == ELSEWHERE
    )
    (a.state_dir / "far.yaml").write_text(FAR % remote_owned)
    a.ctl("apply", "-f", str(a.state_dir / "far.yaml"))
    ready = READY % (ELSEWHERE, '{"type": "Ready", "status": "True"}')
    a.ctl("patch", "node", "far", "--subresource=status", "-p", ready)
    neighbor = a.outside
    assert neighbor is not None
    until(lambda: neighbor.run(*fetch(remote_owned), check=False).stdout.strip() in ("a", "b"))
    assert " Ready " in a.ctl("get", "node", "far")
    a.ctl("delete", "-f", str(a.state_dir / "far.yaml"))


def test_a_lan_address_fails_over_when_its_host_dies(machines: list[Machine], moving: str) -> None:
    a, b = machines
    neighbor = a.outside
    assert neighbor is not None
    until(lambda: neighbor.run(*fetch(moving), check=False).stdout.strip() == "b")
    assert moving in b.run("ip", "route", "show", "table", "local").stdout
    b.kill()
    until(lambda: neighbor.run(*fetch(moving), check=False).stdout.strip() == "a", timeout_s=30)
    assert moving in a.run("ip", "route", "show", "table", "local").stdout
