"""Generates Services and their EndpointSlices from a seed."""

from dataclasses import dataclass
from random import Random
from typing import Any

NODES = {"a": "192.0.2.1", "b": "192.0.2.2"}
"""The proxies run on node ``a``. Node ``b`` is also the external client."""
CLIENT = "10.244.0.2"
LOCAL_PODS = ("10.244.0.3", "10.244.0.4", "10.244.0.5")
REMOTE_PODS = ("10.244.1.3", "10.244.1.4")
STARTING_POD = "10.244.0.6"
"""This pod listens on no port."""
OPEN_PORTS = (8080, 8081)
CLOSED_PORT = 9
ZONE = "cluster.local"
CONDITIONS = (
    *[{"ready": True, "serving": True}] * 7,
    {},
    {"ready": False, "serving": False},
    {"ready": False, "serving": True, "terminating": True},
    {"ready": False, "serving": False, "terminating": True},
    {"ready": False, "terminating": True},
)


@dataclass
class Case:
    """A Service and its EndpointSlices, without their metadata."""

    name: str
    spec: dict[str, Any]
    slices: list[dict[str, Any]]
    load_balancer: str = ""

    @property
    def endpoints(self) -> list[dict[str, Any]]:
        return [endpoint for item in self.slices for endpoint in item["endpoints"]]


def _case(rng: Random, number: int) -> Case:
    names = rng.choice([[""], [""], ["http"], ["http", "peer"]])
    ports = [
        {"name": name, "port": 80 + at, "protocol": rng.choice(["TCP", "TCP", "UDP"])} for at, name in enumerate(names)
    ]
    pods = [*LOCAL_PODS, *REMOTE_PODS, *rng.choice([[], [], [], [CLIENT], [STARTING_POD], [NODES["b"]]])]
    is_closed = rng.random() < 0.2
    slices = []
    for _ in range(rng.choice([0, *[1] * 7, 2, 2])):
        endpoints = []
        for address in rng.sample(pods, rng.choice([0, 1, 1, 2, 2, 3])):
            pods.remove(address)
            node = "a" if address.startswith("10.244.0.") else "b"
            endpoints.append({"addresses": [address], "nodeName": node, "conditions": rng.choice(CONDITIONS)})
        targets = [port | {"port": CLOSED_PORT if is_closed else rng.choice(OPEN_PORTS)} for port in ports]
        slices.append({"addressType": "IPv4", "endpoints": endpoints, "ports": targets})
        if len(pods) < 3:
            break
    return Case(f"s{number}", {"clusterIP": f"10.0.0.{20 + number}", "ports": ports}, slices)


def proxied_services(seed: int, count: int) -> list[Case]:
    """Return Services that use the features of kube-proxy. Each seed uses the same names and addresses."""
    rng = Random(seed)
    cases = [_case(rng, number) for number in range(count)]
    for number, case in enumerate(cases):
        spec = case.spec
        spec["type"] = rng.choice(["ClusterIP", "ClusterIP", "NodePort", "LoadBalancer"])
        spec["sessionAffinity"] = rng.choice(["None"] * 4 + ["ClientIP"])
        spec["internalTrafficPolicy"] = rng.choice(["Cluster"] * 4 + ["Local"])
        spec["publishNotReadyAddresses"] = rng.random() < 0.1
        if rng.random() < 0.15:
            spec["externalIPs"] = [f"198.51.100.{20 + number}"]
        if spec["type"] != "ClusterIP":
            spec["externalTrafficPolicy"] = rng.choice(["Cluster", "Cluster", "Local"])
            for at, port in enumerate(spec["ports"]):
                port["nodePort"] = 30000 + 3 * number + at
        if spec["type"] == "LoadBalancer":
            case.load_balancer = f"203.0.113.{20 + number}"
            spec["loadBalancerSourceRanges"] = rng.choice([[], [], [], ["10.244.0.0/16"], [f"{NODES['b']}/32"]])
            if spec["externalTrafficPolicy"] == "Local":
                spec["healthCheckNodePort"] = 30002 + 3 * number
        if hint := rng.choice(["", "", "", "", "forZones", "forNodes"]):
            for endpoint in case.endpoints:
                endpoint["hints"] = {hint: [{"name": endpoint["nodeName"]}]}  # each zone has the name of its node
    return cases


def named_services(seed: int, count: int) -> list[Case]:
    """Return Services with the features that affect DNS."""
    rng = Random(seed)
    cases = [_case(rng, number) for number in range(count)]
    for case in cases:
        for endpoint in case.endpoints:
            if rng.random() < 0.6:
                endpoint["hostname"] = f"pod-{rng.randrange(4)}"
        kind = rng.choice(["plain"] * 3 + ["headless"] * 3 + ["portless"] + ["alias"] * 3)
        if kind in ("headless", "portless"):
            case.spec["clusterIP"] = "None"
        if kind == "portless":
            for part in (case.spec, *case.slices):
                part["ports"] = []
        if kind == "alias":
            inside = f"s{rng.randrange(count + 1)}.default.svc.{ZONE}"
            target = rng.choice([*[inside] * 5, "db.example.test", "www.example.test.", "none.test", "192.0.2.9"])
            case.spec = {"type": "ExternalName", "externalName": target}
            case.slices = []
    return cases


def marker(number: int) -> Case:
    """Return a Service to create last. Once a proxy serves it, that proxy has seen all the earlier changes."""
    endpoints = [{"addresses": [LOCAL_PODS[0]], "nodeName": "a", "hostname": "pod"}]
    slices = [{"addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "", "port": OPEN_PORTS[0]}]}]
    return Case(f"z{number}", {"clusterIP": "10.0.0.250", "ports": [{"port": 1000 + number}]}, slices)
