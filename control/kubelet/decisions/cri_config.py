"""Translates a pod's spec to the CRI configs of its sandbox and containers.

``cri_mounts.py``, ``cri_security.py`` and ``dns.py`` translate their parts of these configs.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterable

from knarr.containers import stop_plan
from knarr.control.api.pods.annotations import INTERNAL, KEEP_ADDRESS, NETWORK, NO_NETWORK, UNSET_ENV
from knarr.control.kubelet.decisions import hugepages, qos
from knarr.control.kubelet.decisions.cri_inputs import Inputs, Node
from knarr.control.kubelet.decisions.cri_mounts import container_mounts, host_path_sources, paths_to_fill
from knarr.control.kubelet.decisions.cri_security import container_security, sandbox_security
from knarr.control.kubelet.decisions.dns import dns_config, kernel_hostname_of
from knarr.control.kubelet.decisions.env import expander
from knarr.control.kubelet.decisions.plan import grace_of, spec_hash, stop_order
from knarr.control.kubelet.decisions.state import (
    BACKOFF,
    CONTAINER_NAME,
    CYCLE,
    GRACE,
    HASH,
    LIMITS,
    MEMORY_REQUEST,
    MESSAGE_PATH,
    OWNER,
    POD_NAME,
    POD_NAMESPACE,
    POD_UID,
    RESTART_COUNT,
)
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

PROTOCOLS = {"TCP": cri.TCP, "UDP": cri.UDP, "SCTP": cri.SCTP}
RUNTIME_ANNOTATION_PREFIX = "dev.knarr/"
"""Prefix of the annotations that ``ctl container`` sets for runtime features without a CRI field."""


def log_directory(pod: core.Pod, node: Node) -> str:
    """Return the pod's log directory, ``<root>/<namespace>_<name>_<uid>``."""
    return f"{node.log_root}/{pod.metadata.namespace}_{pod.metadata.name}_{pod.metadata.uid}"


def sandbox_config(
    pod: core.Pod, attempt: int, node: Node, userns: cri.UserNamespace | None = None
) -> cri.PodSandboxConfig:
    """Build the CRI config for a pod's sandbox. Raises ConfigError."""
    config = cri.PodSandboxConfig(
        metadata=cri.PodSandboxMetadata(
            name=pod.metadata.name, uid=pod.metadata.uid, namespace=pod.metadata.namespace, attempt=attempt
        ),
        hostname="" if pod.spec.hostNetwork else kernel_hostname_of(pod, node.dns.domain),
        log_directory=log_directory(pod, node),
        dns_config=dns_config(pod, node.dns),
        labels={**pod.metadata.labels, **_pod_labels(pod)},
        annotations={**_annotations_for_runtime(pod), GRACE: str(grace_of(pod))},
    )
    if node.owner:
        config.annotations[OWNER] = node.owner
    if lineage := pod.metadata.annotations.get(KEEP_ADDRESS):
        config.annotations[f"{RUNTIME_ANNOTATION_PREFIX}lineage"] = f"{pod.metadata.namespace}/{lineage}"
    if (network := pod.metadata.annotations.get(NETWORK)) in (NO_NETWORK, INTERNAL):
        config.annotations[f"{RUNTIME_ANNOTATION_PREFIX}confinement"] = network
    config.port_mappings.extend(_port_mappings(pod))
    config.linux.CopyFrom(_linux_sandbox(pod, node))
    if userns is not None:
        config.linux.security_context.namespace_options.userns_options.CopyFrom(userns)
    return config


def _annotations_for_runtime(pod: core.Pod) -> dict[str, str]:
    """Return the pod's annotations, except the ``dev.knarr/`` ones, which would let a pod control the runtime."""
    return {
        name: value
        for name, value in pod.metadata.annotations.items()
        if not name.startswith(RUNTIME_ANNOTATION_PREFIX)
    }


def _pod_labels(pod: core.Pod) -> dict[str, str]:
    return {POD_NAME: pod.metadata.name, POD_NAMESPACE: pod.metadata.namespace, POD_UID: pod.metadata.uid}


def _port_mappings(pod: core.Pod) -> Iterable[cri.PortMapping]:
    for spec in pod.spec.containers:
        for port in spec.ports:
            yield cri.PortMapping(
                protocol=PROTOCOLS.get(port.protocol, cri.TCP),
                container_port=port.containerPort,
                host_port=port.hostPort,
                host_ip=port.hostIP,
            )


def _linux_sandbox(pod: core.Pod, node: Node) -> cri.LinuxPodSandboxConfig:
    return cri.LinuxPodSandboxConfig(
        cgroup_parent=qos.cgroup_parent(pod, node.systemd_cgroups, node.cgroup_root),
        sysctls={entry.name: entry.value for entry in pod.spec.securityContext.sysctls},
        resources=qos.pod_resources(pod),
        security_context=sandbox_security(pod, node),
    )


def container_config(
    pod: core.Pod, spec: core.Container, attempt: int, backoff_s: float, node: Node, inputs: Inputs
) -> cri.ContainerConfig:
    """Build the CRI config for one of a pod's containers. Raises ConfigError."""
    variables = inputs.environment
    expand = expander(variables)
    config = cri.ContainerConfig(
        metadata=cri.ContainerMetadata(name=spec.name, attempt=attempt),
        image=cri.ImageSpec(image=inputs.image_ref, user_specified_image=spec.image),
        command=[*map(expand, spec.command)],
        args=[*map(expand, spec.args)],
        working_dir=spec.workingDir,
        envs=[cri.KeyValue(key=key, value=_bytes(value)) for key, value in variables.items()],
        labels={**_pod_labels(pod), CONTAINER_NAME: spec.name},
        annotations=_annotations(pod, spec, attempt, backoff_s, inputs),
        log_path=f"{spec.name}/{attempt}.log",
        stdin=spec.stdin,
        stdin_once=spec.stdinOnce,
        tty=spec.tty,
    )
    config.mounts.extend(container_mounts(pod, spec, inputs))
    if sources := host_path_sources(pod, spec, inputs):
        config.annotations[f"{RUNTIME_ANNOTATION_PREFIX}bind-sources"] = json.dumps(sources)
    config.linux.resources.CopyFrom(qos.container_resources(pod, spec, node.memory_bytes))
    config.linux.resources.hugepage_limits.extend(hugepages.limits(pod, spec, node.hugepages))
    if node.unified_cgroups:
        config.linux.resources.unified["memory.oom.group"] = "1"  # the OOM killer kills all processes or none
    config.linux.security_context.CopyFrom(container_security(pod, spec, inputs.image_user, node))
    if inputs.target_id:
        config.linux.security_context.namespace_options.pid = cri.TARGET
        config.linux.security_context.namespace_options.target_id = inputs.target_id
    for name in inputs.devices:
        config.CDI_devices.add(name=name)
    _merge_device_config(config, inputs.plugged)
    if inputs.userns is not None:
        _map_ids(config, inputs.userns)
    if spec.lifecycle.stopSignal:
        config.stop_signal = cri.Signal.Value(f"SIGNAL_{spec.lifecycle.stopSignal}")  # type: ignore[assignment]
    return config


def _merge_device_config(config: cri.ContainerConfig, plugged: cri.ContainerConfig) -> None:
    """Add the settings from device plugins. The container's own variables, mounts and annotations take precedence."""
    names = {entry.key for entry in config.envs}
    paths = {entry.container_path for entry in config.mounts}
    config.envs.extend(variable for variable in plugged.envs if variable.key not in names)
    config.mounts.extend(mount for mount in plugged.mounts if mount.container_path not in paths)
    config.annotations.update({**plugged.annotations, **config.annotations})
    config.devices.extend(plugged.devices)
    config.CDI_devices.extend(plugged.CDI_devices)


def _map_ids(config: cri.ContainerConfig, userns: cri.UserNamespace) -> None:
    """Put the container in the pod's user namespace, with ID-mapped mounts that preserve file ownership."""
    config.linux.security_context.namespace_options.userns_options.CopyFrom(userns)
    for mount in config.mounts:
        mount.uidMappings.extend(userns.uids)
        mount.gidMappings.extend(userns.gids)


def _bytes(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else value.encode()


def _annotations(pod: core.Pod, spec: core.Container, attempt: int, backoff_s: float, inputs: Inputs) -> dict[str, str]:
    limits = " ".join(map(str, qos.limits_of(spec, pod.spec.resources.limits)))
    annotations = {HASH: spec_hash(spec), RESTART_COUNT: str(attempt), BACKOFF: str(backoff_s), LIMITS: limits}
    annotations[MEMORY_REQUEST] = str(qos.memory_request(spec))
    plan: stop_plan.StopPlan = {"grace_s": grace_of(pod), "after": stop_order(pod).get(spec.name, [])}
    if inputs.pre_stop:
        plan["hook"] = inputs.pre_stop
    annotations[stop_plan.ANNOTATION] = json.dumps(plan)
    if unset := pod.metadata.annotations.get(UNSET_ENV):
        annotations[f"{RUNTIME_ANNOTATION_PREFIX}unset-env"] = unset
    if paths := paths_to_fill(pod, spec):
        annotations[f"{RUNTIME_ANNOTATION_PREFIX}fill-volumes"] = "\n".join(paths)
    if inputs.cycle:
        annotations[CYCLE] = str(inputs.cycle)
    return {**annotations, MESSAGE_PATH: inputs.message_path} if inputs.message_path else annotations
