"""Make the same changes to two clusters, and compare what becomes of each new pod."""

import itertools
import random
import re
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from support.controller_scenarios.cluster import HOST, NODES, ZONE, Cluster, Json
from support.scheduler_situations.ranking import best_nodes, logged_scores, with_current_balance
from support.waiting import until

HOME = "home"
AWAY = "away"
DRIVER = "csi.example.com"
PRIORITIES = (-10, 0, 10, 100, 1000)
NEVER = "never"
"""The priority of a pod that outranks all others, but does not preempt them."""
TIMEOUT_S = 30


class Twins(NamedTuple):
    ours: Cluster
    theirs: Cluster
    log: Path
    """The log of kube-scheduler."""


class Diverged(Exception):
    """Ends a situation, because the clusters no longer have the same state."""


def prepare(cluster: Cluster) -> None:
    """Remove the cluster's nodes, and create the objects that all situations share."""
    cluster.close()  # the server may have closed an idle connection
    for name in NODES:
        cluster.delete(f"nodes/{name}")
    for name in (HOME, AWAY):
        cluster.create(f"namespaces/{name}", metadata={"labels": {"team": name}})
    for value in PRIORITIES:
        cluster.create(f"priorityclasses/priority{value}", value=value)
    cluster.create(f"priorityclasses/priority{NEVER}", value=2000, preemptionPolicy="Never")
    # Attachments count toward volume limits, and only knarr's controller would create them for nodes without a kubelet.
    cluster.create(f"csidrivers/{DRIVER}", {"attachRequired": False})
    cluster.create("runtimeclasses/heavy", handler="runc", overhead={"podFixed": {"cpu": "750m", "memory": "1Gi"}})
    cluster.namespace = HOME


def container(name: str = "main", **requests: str) -> Json:
    limits = {key: value for key, value in requests.items() if key not in ("cpu", "memory")}
    return {"name": name, "image": "none", "resources": {"requests": requests, "limits": limits}}


def among(key: str, *values: str) -> Json:
    return {"key": key, "operator": "In", "values": values}


class Situation:
    """One run of a situation. The seed decides everything but a prefix that keeps the names of each run apart.

    No API shows whether a scheduler has seen a change to an object, so ``delay_s`` passes before a pod is submitted.
    """

    def __init__(self, seed: int, twins: Twins, delay_s: float) -> None:
        self.random = random.Random(seed)
        self.clusters = (twins.ours, twins.theirs)
        self.nodes: list[str] = []
        self.differences: list[str] = []
        self.compared = 0
        self._twins = twins
        self._delay_s = delay_s
        self._prefix = f"r{uuid.uuid4().hex[:8]}-"
        self._numbers = itertools.count(1)
        self._created: list[tuple[str, str]] = []
        self._start_times = self.random.sample(range(60), 60)  # they differ, so that preemption has no ties

    # -- random choices ------------------------------------------------------------------------------------------

    def one(self, *options: Any) -> Any:
        return self.random.choice(options)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def maybe(self, probability: float, **fields: Any) -> Json:
        """Keep each of the fields with this probability."""
        return {key: value for key, value in fields.items() if self.chance(probability)}

    def times(self, least: int, most: int) -> range:
        return range(self.random.randint(least, most))

    # -- changes to both clusters --------------------------------------------------------------------------------

    def name(self, word: str) -> str:
        return f"{self._prefix}{word}{next(self._numbers)}"

    def create(
        self, plural: str, spec: Json | None = None, name: str = "", namespace: str = HOME, **fields: Any
    ) -> str:
        name = name or self.name(plural[:-1])
        self._created.append((namespace, f"{plural}/{name}"))
        for cluster in self.clusters:
            cluster.namespace = namespace
            cluster.create(f"{plural}/{name}", spec, **_with_owner(cluster, fields))
            cluster.namespace = HOME
        return name

    def patch(self, target: str, spec: Json | None = None, **fields: Any) -> None:
        for cluster in self.clusters:
            cluster.patch(target, spec, **fields)

    def delete(self, target: str, grace_s: int = 0) -> None:
        for cluster in self.clusters:
            cluster.request("DELETE", target, {"gracePeriodSeconds": grace_s})

    def wait(self, target: str, condition: Callable[[Json], Any]) -> None:
        for cluster in self.clusters:
            until(lambda cluster=cluster: condition(cluster.get(target)), target)

    def close(self) -> None:
        """Delete what the situation has created."""
        for cluster in self.clusters:
            for namespace, target in reversed(self._created):
                cluster.namespace = namespace
                _, obj = cluster.request("DELETE", target, {"gracePeriodSeconds": 0})
                if obj.get("metadata", {}).get("finalizers"):
                    cluster.request("PATCH", target, {"metadata": {"finalizers": None}})
            cluster.namespace = HOME

    def node(self, labels: Json | None = None, size: Json | None = None, **spec: Any) -> str:
        """Create a ready node. By default it has random labels, and is larger than the previous one."""
        name = self.name("node")
        cpus = 4 + 2 * len(self.nodes)
        size = {"cpu": str(cpus), "memory": f"{2 * cpus}Gi", "pods": "20"} | (size or {})
        if labels is None:
            labels = self.maybe(0.85, **{ZONE: self.one(*"aabc")})
            labels |= self.maybe(0.6, disk=self.one("ssd", "hdd"), rank=self.one(*"159"))
        status = {"capacity": size, "allocatable": size, "conditions": [{"type": "Ready", "status": "True"}]}
        self.create("nodes", spec, name, metadata={"labels": labels | {HOST: name}}, status=status)
        self.nodes.append(name)
        # The controller replaces the not-ready taint of a new node with the taints that it should have.
        keys = {taint["key"] for taint in spec.get("taints", ())}
        keys |= {"node.kubernetes.io/unschedulable"} if spec.get("unschedulable") else set()
        self.wait(f"nodes/{name}", lambda node: taint_keys(node) == keys)
        return name

    def pod(
        self,
        labels: Json | None = None,
        namespace: str = HOME,
        cpu: float = 0.5,
        priority: int | str = 0,
        owner: str = "",
        **spec: Any,
    ) -> str:
        """Create a pod. ``owner`` is the target of its controller."""
        main = container(cpu=str(cpu), memory=f"{int(cpu * 2048)}Mi")
        spec = {"containers": [main], "priorityClassName": f"priority{priority}"} | spec
        if "nodeName" not in spec:
            self.pause()
        return self.create("pods", spec, namespace=namespace, metadata={"labels": labels or {}}, owner=owner)

    def pause(self) -> None:
        time.sleep(self._delay_s)

    def placed(self, labels: Json | None = None, node: str = "", **fields: Any) -> str:
        """Create a pod that bypasses the scheduler."""
        return self.pod(labels, nodeName=node or self.one(*self.nodes), tolerations=[{"operator": "Exists"}], **fields)

    def running(self, labels: Json | None = None, node: str = "", **fields: Any) -> str:
        name = self.placed(labels, node, **fields)
        started = f"2020-01-01T00:{self._start_times.pop():02}:00Z"
        status = {"phase": "Running", "startTime": started, "conditions": [{"type": "Ready", "status": "True"}]}
        self.patch(f"pods/{name}/status", status=status)
        return name

    # -- comparisons ---------------------------------------------------------------------------------------------

    def schedule(self, labels: Json | None = None, **fields: Any) -> None:
        """Submit a pod and compare the outcomes. If it fits nowhere, it is deleted, so that it cannot fit later."""
        name = self.pod(labels, **fields)
        if not self.compare_pod(name):
            self.delete(f"pods/{name}")

    def compare_pod(self, name: str, must_fit: bool = False) -> bool:
        """Wait for both decisions, and return whether the pod has a node. ``must_fit`` ignores earlier rejections."""
        ours, theirs = (_outcome(cluster, name, must_fit) for cluster in self.clusters)
        messages = ours.pop("message"), theirs.pop("message")
        if ours["node"] and theirs["node"] and ours["node"] != theirs["node"] and not theirs["victims"]:
            self._accept_other_node(name, ours["node"], theirs["node"])
            theirs["node"] = ours["node"]
        if ours != theirs:  # the message shows the cause, by which a known difference is recognized
            theirs["message"] = messages[1]
        self.compare(name, ours, theirs)
        if messages[0] != messages[1]:
            self._report(f"message of {name}", *messages)
        assert ours["node"] or (messages[0] and not must_fit), f"neither scheduler has decided on {name}"
        return bool(ours["node"])

    def compare(self, subject: str, ours: Any, theirs: Any) -> None:
        self.compared += 1
        if ours != theirs:
            self._report(f"outcome of {subject}", ours, theirs)
            raise Diverged

    def _report(self, subject: str, ours: Any, theirs: Any) -> None:
        self.differences.append(f"{subject}: knarr {ours}, Kubernetes {theirs}".replace(self._prefix, ""))

    def _accept_other_node(self, name: str, ours: str, theirs: str) -> None:
        """Check that kube-scheduler could have chosen our node, and move its pod there, so that the run can go on."""
        cluster = self._twins.theirs
        scores = logged_scores(self._twins.log, name)
        if ours not in best_nodes(scores):
            if ours not in best_nodes(with_current_balance(scores, cluster, name)):
                self.compare(name, ours, f"{theirs} with the scores {scores}")
            self._report(f"balance of {name}", ours, theirs)
        pod = cluster.get(f"pods/{name}")
        if "volumes" in pod["spec"]:  # a binding of volumes cannot be moved
            raise Diverged
        cluster.request("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0})
        spec = _without_label_keys(pod["spec"]) | {"nodeName": ours}
        cluster.create(f"pods/{name}", spec, metadata={"labels": pod["metadata"].get("labels")})


def taint_keys(node: Json) -> set[str]:
    return {taint["key"] for taint in node.get("spec", {}).get("taints", ())}


def _with_owner(cluster: Cluster, fields: Json) -> Json:
    """Replace the field ``owner`` with an owner reference, whose uid differs between the clusters."""
    fields = dict(fields)
    if target := fields.pop("owner", ""):
        owner = cluster.get(target)
        reference = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "controller": True}
        reference |= {key: owner["metadata"][key] for key in ("name", "uid")}
        fields["metadata"] = fields["metadata"] | {"ownerReferences": [reference]}
    return fields


def _without_label_keys(value: Any) -> Any:
    """Remove the fields that the API server has merged into selectors, because it refuses to merge them twice."""
    if isinstance(value, dict):
        return {key: _without_label_keys(item) for key, item in value.items() if not key.endswith("matchLabelKeys")}
    return [_without_label_keys(item) for item in value] if isinstance(value, list) else value


def _outcome(cluster: Cluster, name: str, must_fit: bool) -> Json:
    """Wait for the scheduler's decision on a pod. The victims of a preemption are terminated meanwhile."""
    victims = set()
    pod: Json = {}

    def is_decided() -> bool:
        pod.update(cluster.get(f"pods/{name}"))
        if pod["spec"].get("nodeName"):
            return True
        if not pod["status"].get("nominatedNodeName"):
            return bool(pod["status"].get("conditions")) and not must_fit
        for metadata in (other["metadata"] for other in cluster.items("pods")):
            if "deletionTimestamp" in metadata:
                victims.add(metadata["name"])
                cluster.request("DELETE", f"pods/{metadata['name']}", {"gracePeriodSeconds": 0})
        return False

    with suppress(AssertionError):  # a pod without a decision is an outcome too
        until(is_decided, timeout_s=TIMEOUT_S)
    condition = next(iter(pod["status"].get("conditions", ())), {})
    names = [volume["persistentVolumeClaim"]["claimName"] for volume in pod["spec"].get("volumes", ())]
    claims = [cluster.request("GET", f"persistentvolumeclaims/{claim}")[1] for claim in names]
    return {
        "node": pod["spec"].get("nodeName"),
        "reason": condition.get("reason"),
        "victims": sorted(victims),
        "volumes": [claim.get("spec", {}).get("volumeName") for claim in claims],
        # kube-scheduler appends why neither preemption nor the deallocation of devices would help.
        "message": re.split(r"(?<=\.) ", condition.get("message", ""))[0],
    }
