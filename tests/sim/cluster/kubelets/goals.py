"""What must become true on a node once the faults have ended. Each function yields what is still missing."""

import time
from pathlib import Path

from sim.cluster.history import is_active, name_of
from sim.cluster.kubelets.runs import spec_of, statuses_of
from sim.cluster.kubelets.specs import CONFIG_MAP

from knarr.control.api import meta
from knarr.control.api.formats import quantity
from knarr.protos.cri import runtime_pb2 as cri


def urgent(node):
    """Yield what the kubelet must put right without waiting for a back-off or for a periodic check."""
    for pod in _pods(node):
        if meta.is_deleting(pod) and pod.metadata.deletionGracePeriodSeconds:
            yield f"the deletion of {name_of(pod)} is not confirmed"
        latest = {run.name: run for run in node.runs_of[pod.metadata.uid]}
        for run in latest.values():
            yield from (f"{run} {problem}" for problem in _container(node, pod, run))
    yield from _leaks(node)


def eventual(node):
    """Yield what may have to wait for a back-off or for a periodic check."""
    for pod in filter(is_active, _pods(node)):
        if pod.spec.activeDeadlineSeconds and pod.status.startTime.seconds <= time.time():
            yield f"{name_of(pod)} has not reached its deadline"
        latest = {run.name: run for run in node.runs_of[pod.metadata.uid]}
        if meta.pod_is_ready(pod) and any(name not in latest for name in statuses_of(pod)):
            yield f"{name_of(pod)} has a container that has never run"
    for run in node.running():
        config_map = node.history.get("ConfigMap", CONFIG_MAP, run.pod.metadata.namespace)
        if config_map and _is_stale(run, f"/{CONFIG_MAP}", config_map.data["value"]):
            yield f"{run} has an old version of its ConfigMap"
    yield from _claim_directories(node)


def _claim_directories(node):
    """A provisioned volume keeps its directory if it is in use or retained. No directory is left without a volume."""
    created = {write.obj.metadata.name for write in node.history.writes_of_kind("PersistentVolume")}
    for volume in node.history.all("PersistentVolume"):
        path = Path(volume.spec.persistentVolumeSource.local.path)
        was_due = any(  # a change to Retain after the release may come too late
            (past.status.phase, past.spec.persistentVolumeReclaimPolicy) == ("Released", "Delete")
            for past in node.history.versions(volume.metadata.uid)
        )
        if path.is_relative_to(node.root) and not was_due and not path.exists():
            yield f"{path} is missing"
    wanted = {f"pvc-{claim.metadata.uid}" for claim in node.history.all("PersistentVolumeClaim")}
    for path in sorted(node.root.glob("claims/*")):
        if path.name not in created and path.stem not in wanted:
            yield f"{path} has never had a volume"


def _pods(node):
    return [pod for pod in node.history.all("Pod") if pod.spec.nodeName == node.name]


def _container(node, pod, run):
    status = statuses_of(pod).get(run.name)
    if not run.is_running:
        if status and status.state.HasField("running"):
            yield "has exited, but is reported as running"
        return
    if not (status and status.state.HasField("running") and status.containerID.endswith(run.id)):
        yield "is not reported as running"
    elif status.restartCount != run.attempt:
        yield f"has the restart count {status.restartCount}"
    elif (run.is_regular or run.is_sidecar) and not status.ready:
        yield "is not reported as ready"
    if pod.status.podIP != node.runtime.network.addresses.get(run.sandbox_id):
        yield f"does not have the address {pod.status.podIP}"
    if "livenessProbe" in run.failing and run.terminated_at is None:
        yield "has survived its liveness probe"
    spec = spec_of(pod, run.name)
    if run.image != spec.image:
        yield "has an old image"
    resources = cri.LinuxContainerResources.FromString(node.runtime.state.containers[run.id].record.resources)
    limit = spec.resources.limits.get("memory")
    if limit and resources.memory_limit_in_bytes != quantity.ceil_value(limit.string):
        yield "has an old memory limit"
    if _is_stale(run, "/label", pod.metadata.labels["app"]):
        yield "has an old label in its volume"


def _is_stale(run, target, value):
    files = [Path(mount.host_path, "value") for mount in run.process.config.mounts if mount.container_path == target]
    return any(not file.exists() or file.read_text() != value for file in files)


def _leaks(node):
    """A finished pod keeps its files, its worker and its stopped sandbox. A pod that is gone keeps nothing."""
    existing = {pod.metadata.uid for pod in _pods(node)}
    unfinished = {pod.metadata.uid for pod in _pods(node) if not meta.pod_is_finished(pod)}
    owners = {key: sandbox.record.message.metadata.uid for key, sandbox in node.runtime.state.sandboxes.items()}
    tasks = [task.get_name() for task in node.kubelet.process.tasks()]
    network = node.runtime.network
    holdings = {
        "sandbox": (owners.values(), existing),
        "directory": ((path.name for path in node.root.glob("pods/*")), existing),
        "log": ((path.name.rpartition("_")[2] for path in node.root.glob("logs/*")), existing),
        "worker": ((name.removeprefix("pod-") for name in tasks if name.startswith("pod-")), existing),
        "address": ((owners.get(key, key) for key in network.addresses), unfinished),
        "host port": ((owners.get(key, key) for key in network.ports), unfinished),
        "mount": ((path.parent.parent.name for path in node.mounts), unfinished),
    }
    for kind, (holders, entitled) in holdings.items():
        yield from (f"the {kind} of pod #{uid[:4]} is left on {node.name}" for uid in sorted(set(holders) - entitled))
    if len(network.addresses) > len({owners.get(key, key) for key in network.addresses}):
        yield f"a pod on {node.name} has two addresses"
    probed = {name.removeprefix("probe-") for name in tasks if name.startswith("probe-")}
    if probed - {run.name for run in node.running()}:
        yield f"a probe on {node.name} has outlived its container"
