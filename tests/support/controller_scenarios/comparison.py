"""Runs a scenario on both control planes, and compares their objects after each step.

A step is over when both sides have its pods, the controllers have observed all generations, and two checks in a row
have found the same objects with only known differences. So a slow host delays the result, but does not change it.
"""

import itertools
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from support.controller_scenarios.cluster import ZONE, Cluster, Json
from support.known_differences import unexpected
from support.waiting import until

WORKLOADS = ("deployments", "replicasets", "replicationcontrollers", "statefulsets", "daemonsets")
OBSERVING = (*WORKLOADS, "poddisruptionbudgets")
"""The kinds that have ``status.observedGeneration``."""
COMPARED = (
    *(*OBSERVING, "pods", "controllerrevisions", "jobs", "cronjobs", "endpoints", "endpointslices"),
    *("persistentvolumeclaims", "resourcequotas", "secrets"),
)
COUNTERS = ("resourceVersion", "generation", "observedGeneration", "managedFields")
"""These depend on the number and order of writes."""
RANDOM = {
    r"[0-9a-f]{8}-[0-9a-f-]{27}": "UID",
    r"\d{4}-\d\d-\d\dT[\d:.]+Z": "TIME",
    r"10\.9\.\d+\.\d+": "IP",
    r"(?<=-)[bcdfghjklmnpqrstvwxz2456789]{5}\b": "SUFFIX",
    r"(?<=-)\d{8}\b": "MINUTE",
}
PLACEMENT = {r"\b(east|west)(-\d)?\b": "PLACE"}
TRANSIENT_EVENTS = re.compile(r"Failed\w+|\w+Failed|NoPods|NotDeleted|MissingJob|UnexpectedJob|Recreating\w+")
"""Whether Kubernetes records these depends on which of its caches is updated first."""
TIMEOUT_S = 120
_numbers = itertools.count()


class Step:
    """What a scenario waits for: the number of pods in each state of ``Cluster.run_pods``, and ``condition``.

    ``placed``: the scheduler has had no choice, so nodes are compared too. ``ours``: knarr's pods, if they differ.
    """

    def __init__(
        self,
        name: str,
        condition: Callable[[], object] = lambda: True,
        *,
        placed: bool = False,
        ours: dict[str, int] | None = None,
        **pods: int,
    ) -> None:
        self.name = name
        self.condition = condition
        self.placed = placed
        self.pods = Counter(pods)
        self.our_pods = Counter(ours or pods)


Scenario = Callable[[Cluster], Iterator[Step]]


def play(scenario: Scenario, ours: Cluster, theirs: Cluster) -> list[str]:
    """Return the known differences that the scenario has shown. Raises AssertionError for any other."""
    found: list[str] = []
    namespace = f"scenario{next(_numbers)}"
    try:
        ours.enter(namespace)
        theirs.enter(namespace)
        _settle(scenario.__name__, ours, theirs, Step("start"), Step("start"))
        for steps in zip(scenario(ours), scenario(theirs), strict=True):
            found += _settle(scenario.__name__, ours, theirs, *steps)
    finally:
        until(ours.remove_pods)
        until(theirs.remove_pods)
    return found


def _settle(scenario: str, ours: Cluster, theirs: Cluster, our_step: Step, step: Step) -> list[str]:
    previous = None
    found = []
    problems = []

    def is_settled() -> bool:
        nonlocal previous, found, problems
        problems = [*_unmet("knarr", ours, step.our_pods, our_step), *_unmet("Kubernetes", theirs, step.pods, step)]
        if problems:
            return False
        current = _snapshot(ours, step.placed), _snapshot(theirs, step.placed)
        found = [f"{scenario}, {step.name}: {line}" for line in differences(*current)]
        problems = unexpected("controllers", found, is_complete=False, version=theirs.version)
        is_stable = current == previous
        previous = current
        return is_stable and not problems

    try:
        until(is_settled, f"{scenario}, {step.name}", TIMEOUT_S)
    except AssertionError as error:
        raise AssertionError("\n".join([str(error), *problems])) from None
    return found


def _unmet(side: str, cluster: Cluster, expected: Counter[str], step: Step) -> Iterator[str]:
    if (pods := cluster.run_pods()) != expected:
        yield f"{side} has the pods {dict(pods)} instead of {dict(expected)}"
    elif not step.condition():
        yield f"{side} does not meet the step's condition"
    else:
        for obj in (obj for plural in OBSERVING for obj in cluster.items(plural)):
            if obj["status"].get("observedGeneration") != obj["metadata"]["generation"]:
                yield f"{side} has not observed the generation of {obj['metadata']['name']}"


def _snapshot(cluster: Cluster, placed: bool) -> Json:
    """The objects by name, with placeholders for what is random, and the reasons of the events."""
    objects = {plural: cluster.items(plural) for plural in COMPARED}
    text = json.dumps(objects)
    for pattern, placeholder in (_template_hashes(objects) | RANDOM | ({} if placed else PLACEMENT)).items():
        text = re.sub(pattern, placeholder, text)
    snapshot: Json = {}
    for plural, items in json.loads(text).items():
        for obj in sorted(map(normalize, items), key=_order):
            name = f"{plural}/{obj['metadata']['name']}"
            while name in snapshot:
                name += "'"
            snapshot[name] = obj
    for event in cluster.items("events"):
        if not TRANSIENT_EVENTS.fullmatch(event["reason"]):
            snapshot[f"events/{event['involvedObject']['kind']}/{event['reason']}"] = event["type"]
    for node in cluster.items("nodes"):
        snapshot[f"nodes/{node['metadata']['name']}"] = sorted(taint["key"] for taint in node["spec"].get("taints", ()))
    return snapshot


def _template_hashes(objects: Json) -> dict[str, str]:
    """The image of each template, by its hash. The two sides have different hash functions."""
    images = {}
    for obj in (*objects["replicasets"], *objects["controllerrevisions"]):
        if hash_value := obj["metadata"]["name"].partition("-")[2]:
            images[hash_value] = obj.get("data", obj)["spec"]["template"]["spec"]["containers"][0]["image"]
    return images


def normalize(value: Any) -> Any:
    if isinstance(value, list):
        if value and all(isinstance(item, dict) and {"type", "status"} <= item.keys() for item in value):
            return {condition["type"]: normalize(condition) for condition in value}
        return sorted(map(normalize, value), key=repr)
    if isinstance(value, dict):
        if value.get("reason") in ("NewReplicaSetCreated", "FoundNewReplicaSet"):
            # A stuck rollout keeps this reason if the controller sees all new pods at once, which depends on timing.
            name = value["message"].split()[-1]
            value = value | {"reason": "ReplicaSetUpdated", "message": f"ReplicaSet {name} is progressing."}
        return {key: normalize(value[key]) for key in sorted(value) if key not in COUNTERS and value[key] is not None}
    return value


def _order(obj: Json) -> str:
    """Pairs the objects of the two sides whose names differ only in a random suffix."""
    metadata = obj["metadata"]
    spec = obj.get("spec", {})
    marks = ["deletionTimestamp" in metadata, "ownerReferences" in metadata, metadata.get("annotations")]
    marks.append([value for key, value in metadata.get("labels", {}).items() if key != ZONE])
    return repr([spec.get("containers"), spec.get("nodeName"), obj.get("ports"), marks])


def differences(ours: Any, theirs: Any, path: str = "") -> Iterator[str]:
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        ours, theirs = dict(enumerate(ours)), dict(enumerate(theirs))
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key in ours | theirs:
            yield from differences(ours.get(key), theirs.get(key), f"{path} {key}".lstrip())
    elif ours != theirs:
        yield f"{path}: knarr {json.dumps(ours)[:400]}, Kubernetes {json.dumps(theirs)[:400]}"
