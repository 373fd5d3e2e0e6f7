"""Records which objects are ready when a snapshot is saved, and waits for them after a restore.

Otherwise the first test could fail because a webhook or a database is still starting. Objects are identified by strings
such as ``pods/NAMESPACE/NAME`` and ``endpoints/NAMESPACE/SERVICE/POD``.

The test process imports this module and must not load protobuf, so the readiness checks are imported lazily.
"""

import time
from collections.abc import Callable, Collection, Iterator
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.rest import RestClient
lazy from knarr.control.api import meta
lazy from knarr.control.api.codec import from_json
lazy from knarr.control.insight.health.pods import judge_pod
lazy from knarr.control.insight.health.workloads import judge_workload
lazy from knarr.protos.k8s.apps_v1_pb2 import DaemonSet, Deployment, StatefulSet
lazy from knarr.protos.k8s.core_v1_pb2 import Pod

POLL_S = 0.1
TIMEOUT_S = 300.0


def ready_names(api: RestClient) -> list[str]:
    """Return the names of all pods, workloads and endpoints that are ready. Raises CtlError."""
    states = {**_pods(api), **_endpoints(api), **_workloads(api)}
    return sorted(name for name, problem in states.items() if not problem)


def container_ids(api: RestClient) -> set[str]:
    """The IDs of the pods' current containers. Raises CtlError."""
    return {id_ for _, pod in _list(api, "/api/v1", "pods") for id_ in _running_ids(pod)}


def wait_for(
    api: RestClient, names: Collection[str], is_cancelled: Callable[[], bool], stopped: Collection[str] = ()
) -> None:
    """Wait until each object in ``names`` is ready, finished or deleted. Raises CtlError.

    ``stopped`` lists the IDs of containers that have stopped, even if their pod's status still shows them as running.
    """
    deadline = time.monotonic() + TIMEOUT_S
    while names and not is_cancelled() and (pending := _pending(api, set(names), stopped)):
        if time.monotonic() > deadline:
            lines = "".join(f"\n  {name}: {problem}" for name, problem in sorted(pending.items()))
            raise CtlError(f"these were ready when the snapshot was saved, but are not after {TIMEOUT_S:g}s:{lines}")
        time.sleep(POLL_S)


def _pending(api: RestClient, names: set[str], stopped: Collection[str]) -> dict[str, str]:
    pods = _pods(api, stopped)
    if pending := {name: problem for name, problem in pods.items() if problem and name in names}:
        return pending
    states = {**_endpoints(api), **_workloads(api)}
    services = {name for name, _ in _list(api, "/api/v1", "services")}
    for name in names:
        match name.split("/"):
            case "endpoints", namespace, service, pod:
                if f"pods/{namespace}/{pod}" in pods and f"services/{namespace}/{service}" in services:
                    states.setdefault(name, "it is not published")
    return {name: problem for name, problem in states.items() if problem and name in names}


def _list(api: RestClient, group: str, plural: str) -> Iterator[tuple[str, Any]]:
    for item in api.request("GET", f"{group}/{plural}")["items"] or ():
        if "deletionTimestamp" not in item["metadata"]:
            yield f"{plural}/{item['metadata']['namespace']}/{item['metadata']['name']}", item


def _pods(api: RestClient, stopped: Collection[str] = ()) -> dict[str, str]:
    """Map each unfinished pod to the reason why it is not ready, or to an empty string if it is ready."""
    states = {}
    for name, item in _list(api, "/api/v1", "pods"):
        pod = from_json(item, Pod, unknown=[])
        if meta.pod_is_finished(pod):
            continue
        # The snapshot itself has stopped the containers, so their last exits are no sign of a crash loop.
        for status in (*pod.status.initContainerStatuses, *pod.status.containerStatuses):
            status.ClearField("lastState")
        health = judge_pod(pod, time.time())
        if any(id_ in stopped for id_ in _running_ids(item)):
            states[name] = "it has not been restarted"
        else:
            states[name] = "" if health.is_good else health.describe()
    return states


def _running_ids(pod: dict[str, Any]) -> list[str]:
    return [item["containerID"] for item in pod["status"].get("containerStatuses", ()) if "running" in item["state"]]


def _endpoints(api: RestClient) -> dict[str, str]:
    states = {}
    for _, item in _list(api, "/apis/discovery.k8s.io/v1", "endpointslices"):
        service = item["metadata"].get("labels", {}).get("kubernetes.io/service-name")
        for endpoint in item.get("endpoints") or ():
            if service and (target := endpoint.get("targetRef", {})).get("kind") == "Pod":
                name = f"endpoints/{item['metadata']['namespace']}/{service}/{target['name']}"
                states[name] = "" if endpoint.get("conditions", {}).get("ready", True) else "it is not ready"
    return states


def _workloads(api: RestClient) -> dict[str, str]:
    states = {}
    for plural, message in (("deployments", Deployment), ("statefulsets", StatefulSet), ("daemonsets", DaemonSet)):
        for name, item in _list(api, "/apis/apps/v1", plural):
            health = judge_workload(from_json(item, message, unknown=[]))
            states[name] = health.describe() if health.is_problem else ""
    return states
