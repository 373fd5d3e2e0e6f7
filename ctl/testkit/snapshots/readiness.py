"""Records which objects are ready when a snapshot is saved, and waits for them after a restore.

Otherwise the first test could fail because a webhook or a database is still starting. Objects are identified by strings
such as ``pods/NAMESPACE/NAME`` and ``endpoints/NAMESPACE/SERVICE/POD``.
"""

import time
from collections.abc import Callable, Collection, Iterator
from typing import Any

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.testkit.rest import RestClient

POLL_S = 0.1
TIMEOUT_S = 300.0
WORKLOADS = ("deployments", "statefulsets", "daemonsets")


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
    """Return when each of ``names`` is ready, finished or gone. Raises CtlError.

    ``stopped`` has the IDs of containers that no longer run, whatever the status of their pods still says.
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
    for name, pod in _list(api, "/api/v1", "pods"):
        status = pod["status"]
        if status.get("phase") in ("Succeeded", "Failed"):
            continue
        is_ready = any(item["type"] == "Ready" and item["status"] == "True" for item in status.get("conditions", ()))
        waiting = (item["state"].get("waiting", {}) for item in status.get("containerStatuses", ()))
        reason = "; ".join(": ".join(state.values()) for state in waiting if state) or "it is not ready"
        states[name] = "" if is_ready and not any(id_ in stopped for id_ in _running_ids(pod)) else reason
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
    for plural in WORKLOADS:
        for name, item in _list(api, "/apis/apps/v1", plural):
            status = item.get("status", {})
            ready = status.get("readyReplicas", status.get("numberReady", 0))
            desired = item["spec"].get("replicas", status.get("desiredNumberScheduled", 0))
            states[name] = "" if ready >= desired else f"{ready} of {desired} pods are ready"
    return states
