"""Renders the kubelet's Prometheus metrics, under the same names as in Kubernetes."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from knarr.control.api.formats.times import parse_rfc3339
from knarr.control.kubelet.api.summary import disk_fields
from knarr.control.kubelet.api.volumestats import VolumeUsage
from knarr.control.kubelet.worker import PodWorker
from knarr.processes.metrics import Text
from knarr.protos.cri import runtime_pb2 as cri

KINDS = {cri.COUNTER: "counter", cri.GAUGE: "gauge"}
VOLUME_GAUGES = {
    "capacityBytes": ("capacity_bytes", "Size of the volume."),
    "availableBytes": ("available_bytes", "Free space of the volume."),
    "usedBytes": ("used_bytes", "Used space of the volume."),
    "inodes": ("inodes", "Inodes of the volume."),
    "inodesFree": ("inodes_free", "Free inodes of the volume."),
    "inodesUsed": ("inodes_used", "Used inodes of the volume."),
}


def resources(summary: Mapping[str, Any]) -> str:
    """Render ``/metrics/resource``, the CPU and memory metrics that metrics-server reads."""
    text = Text()
    _usage(text, "node", "the node", summary["node"], {})
    for pod in summary["pods"]:
        labels = {"namespace": pod["podRef"]["namespace"], "pod": pod["podRef"]["name"]}
        _usage(text, "pod", "the pod", pod, labels)
        for container in pod["containers"]:
            inner = {"container": container["name"], **labels}
            _usage(text, "container", "the container", container, inner)
            if started := _at_ms(container["startTime"]) / 1000:
                text.gauge("container_start_time_seconds", "Unix time when the container started.", started, **inner)
    text.gauge("resource_scrape_error", "1 if the usage of containers could not be read.", 0)
    return text.render()


def _usage(text: Text, prefix: str, subject: str, stats: Mapping[str, Any], labels: Mapping[str, str]) -> None:
    cpu = stats["cpu"]
    memory = stats["memory"]
    name = f"{prefix}_cpu_usage_seconds_total"
    help_text = f"Cumulative CPU time of {subject}, in core-seconds."
    text.add("counter", name, help_text, cpu["usageCoreNanoSeconds"] / 1e9, labels, _at_ms(cpu["time"]))
    name = f"{prefix}_memory_working_set_bytes"
    help_text = f"Working set of {subject}."
    text.add("gauge", name, help_text, memory["workingSetBytes"], labels, _at_ms(memory["time"]))
    if "swap" in stats:
        name = f"{prefix}_swap_usage_bytes"
        help_text = f"Swap in use by {subject}."
        text.add("gauge", name, help_text, stats["swap"]["swapUsageBytes"], labels, _at_ms(stats["swap"]["time"]))


def _at_ms(text: str) -> int:
    seconds, nanos = parse_rfc3339(text)
    return seconds * 1000 + nanos // 10**6


def containers(
    descriptors: Iterable[cri.MetricDescriptor], pods: Iterable[cri.PodSandboxMetrics], machine: tuple[float, int]
) -> str:
    """Render ``/metrics/cadvisor`` from the runtime's metrics.

    ``machine`` holds the number of CPU cores and the memory size in bytes.
    """
    text = Text()
    known = {descriptor.name: descriptor for descriptor in descriptors}
    text.gauge("machine_cpu_cores", "Number of logical CPU cores.", machine[0])
    text.gauge("machine_memory_bytes", "Amount of memory installed on the machine.", machine[1])
    for pod in pods:
        for metric in (*pod.metrics, *(sample for container in pod.container_metrics for sample in container.metrics)):
            if (described := known.get(metric.name)) is not None:
                labels = dict(zip(described.label_keys, metric.label_values, strict=False))
                at_ms = metric.timestamp // 10**6 or None
                kind = KINDS.get(metric.metric_type, "untyped")
                text.add(kind, metric.name, described.help, metric.value.value, labels, at_ms)
    return text.render()


def probes(workers: Iterable[PodWorker]) -> str:
    """Render ``/metrics/probes``, which counts the results of each container probe."""
    text = Text()
    for worker in workers:
        if (pod := worker.subject.pod) is None:
            continue
        pod_labels = {"namespace": pod.metadata.namespace, "pod": pod.metadata.name, "pod_uid": pod.metadata.uid}
        for (container, kind, result), count in sorted(worker.probe_results.items()):
            labels = {"container": container, **pod_labels, "probe_type": kind, "result": result}
            text.add("counter", "prober_probe_total", "Number of probes, by result.", count, labels)
    return text.render()


def kubelet_metrics(node: str, workers: Iterable[PodWorker], volumes: Iterable[VolumeUsage] = ()) -> str:
    """Render ``/metrics``, which covers the kubelet itself and the usage of persistent volumes."""
    text = Text()
    states = Counter[str]()
    pods = 0
    for worker in workers:
        if (runtime := worker.subject.runtime) is not None:
            states.update(container.state.name.lower() for container in runtime.containers)
            pods += runtime.sandbox is not None
    text.gauge("kubelet_node_name", "The node's name.", 1, node=node)
    text.gauge("kubelet_running_pods", "Pods with a running sandbox.", pods)
    for state, count in sorted(states.items()):
        text.gauge("kubelet_running_containers", "Containers, by state.", count, container_state=state)
    claims = {(usage.namespace, usage.claim): disk_fields(usage.disk) for usage in volumes}  # pods may share a claim
    for (namespace, claim), fields in sorted(claims.items()):
        labels = {"namespace": namespace, "persistentvolumeclaim": claim}
        for key, (name, help_text) in VOLUME_GAUGES.items():
            text.add("gauge", f"kubelet_volume_stats_{name}", help_text, fields[key], labels)
    text.process()
    return text.render()
