"""Simulated kubelets and a CSI attacher, which react to each change of an object."""

import time

from support.controller_histories.api import Api
from support.controller_scenarios.cluster import LINGERS, Json

PAST = "2020-01-01T00:00:00Z"
"""When containers claim to have finished, so that the back-off of a Job is already over."""


def timestamp(seconds: float | None = None) -> str:
    return time.strftime("%FT%TZ", time.gmtime(seconds))


def lingers(pod: Json) -> bool:
    return LINGERS.items() <= pod["metadata"].get("annotations", {}).items()


def is_finished(obj: Json) -> bool:
    return obj.get("status", {}).get("phase") in ("Succeeded", "Failed")


def status_patch(pod: Json, state: str | int) -> Json:
    """Return a kubelet's report about a pod. ``state`` is "ready", "unready", "evicted" or an exit code."""
    uid = pod["metadata"]["uid"]
    exit_code = {"ready": None, "unready": None, "evicted": 137}.get(state, state)
    inner = {"running": {}} if exit_code is None else {"terminated": {"exitCode": exit_code, "finishedAt": PAST}}
    address = "10.9.{}.{}".format(*bytes.fromhex(uid[:4]))
    # A Job deletes the pod that became ready last. Real times would leave the choice among its indexes to chance.
    index = pod["metadata"].get("labels", {}).get("batch.kubernetes.io/job-completion-index")
    since = timestamp(1000 + int(index) if index else None)
    conditions = [{"type": "Ready", "status": str(state == "ready"), "lastTransitionTime": since}]
    if state == "evicted":
        conditions.append({"type": "DisruptionTarget", "status": "True"})
    status = {
        "phase": {None: "Running", 0: "Succeeded"}.get(exit_code, "Failed"),
        "startTime": PAST,
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": conditions,
        "containerStatuses": [{"name": "app", "ready": state == "ready", "state": inner}],
    }
    if exit_code is not None and not any(entry["ready"] for entry in pod["status"].get("containerStatuses", ())):
        status |= {"podIP": None, "podIPs": None}  # Kubernetes' endpoint controllers overlook a mere change of phase
    return {"metadata": {"uid": uid}, "status": status}


def run_pod(api: Api, pod: Json) -> None:
    """Start a new pod, or stop a deleted one. A pod with the image "broken" does not become ready."""
    metadata = pod["metadata"]
    target = f"pods/{metadata['name']}"

    def report(state: str | int) -> bool:
        patch = status_patch(pod, state)
        patch["metadata"]["resourceVersion"] = metadata["resourceVersion"]  # after a conflict, another event follows
        return api.send("PATCH", f"{target}/status", patch, metadata["namespace"])[0] == 200

    if metadata.get("deletionGracePeriodSeconds") and not lingers(pod):
        if is_finished(pod) or report(143):
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
            api.send("DELETE", target, options, metadata["namespace"])
    elif pod["status"]["phase"] == "Pending" and "nodeName" in pod["spec"]:
        report("unready" if pod["spec"]["containers"][0]["image"] == "broken" else "ready")


def attach(api: Api, attachment: Json) -> None:
    if not attachment["status"].get("attached"):
        api.send("PATCH", f"volumeattachments/{attachment['metadata']['name']}/status", {"status": {"attached": True}})


AGENTS = {"pods": run_pod, "volumeattachments": attach}
