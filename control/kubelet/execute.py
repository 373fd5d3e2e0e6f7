"""Executes the actions of a plan with CRI calls, files and API requests. It makes no decisions."""

import asyncio
import json
import logging
import os
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.containers import id_sharing, runtime_limits
from knarr.containers.stop_plan import MIN_GRACE_S
from knarr.control.api.pods.resources import has_pod_level
from knarr.control.client import errors
from knarr.control.kubelet import userns
from knarr.control.kubelet.cri.images import Backoffs, Image, credentials
from knarr.control.kubelet.decisions import keep_id, qos
from knarr.control.kubelet.decisions.actions import (
    Action,
    FinishPod,
    PullImage,
    RemoveContainer,
    RemoveSandbox,
    ResizeContainer,
    ResizePod,
    RunSandbox,
    StartContainer,
    StopContainer,
    StopSandbox,
)
from knarr.control.kubelet.decisions.cri_config import container_config, log_directory, sandbox_config
from knarr.control.kubelet.decisions.cri_inputs import Inputs, Node
from knarr.control.kubelet.decisions.cri_mounts import subpath_of, volume_path, wants_recursion
from knarr.control.kubelet.decisions.dns import hostname_of, omitted_servers
from knarr.control.kubelet.decisions.env import ConfigError, Sources, environment
from knarr.control.kubelet.decisions.plan import grace_of
from knarr.control.kubelet.decisions.resize import with_actual_pod_resources, with_actual_resources
from knarr.control.kubelet.decisions.state import PodRuntime
from knarr.control.kubelet.fetching import fetch
from knarr.control.kubelet.launches import Launches
from knarr.control.kubelet.logs.paths import link_log, link_name, remove_log
from knarr.control.kubelet.pod_volumes import PodVolumes
from knarr.control.kubelet.policy_gate import WAITING
from knarr.control.kubelet.probing.hooks import HookFailed, describe_pre_stop, run_hook
from knarr.control.kubelet.resizing import limit_pod, resize_container, resize_pod
from knarr.control.kubelet.shared_state import PodState
from knarr.control.kubelet.storage.envfiles import read_env_files
from knarr.control.kubelet.storage.projection import objects_of_variables
from knarr.linux import owner_records
from knarr.linux.layer_formats import layer_format
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.node_v1_pb2 import RuntimeClass

log = logging.getLogger(__name__)

STOP_MARGIN_S = 30.0
"""The extra seconds that a StopContainer call may take beyond the grace period."""


class Executor:
    """Executes the actions of one pod."""

    def __init__(self, subject: PodState) -> None:
        self.subject = subject
        self.services = subject.services
        self.volumes = PodVolumes(subject)
        self.launches = Launches()
        self._prefetched: set[str] = set()
        self._hook_ended: dict[str, asyncio.Event] = {}  # for preStop hooks, by container id
        self._stopped: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)  # by container id
        self._backoffs: Backoffs = {}
        self._gate_lock = asyncio.Lock()
        self._isolated_sandbox = ""

    async def execute(self, action: Action) -> None:
        """Execute ``action``.

        Raises RuntimeCallError, ImagePullError, MountError, ConfigError, HookFailed, ApiError or OSError.
        """
        match action:
            case RunSandbox():
                await self._run_sandbox(action)
            case PullImage():
                await self._prefetch(action.name)
            case StartContainer():
                await self._start(action)
            case ResizeContainer():
                await resize_container(self.subject, action)
                if action.limits.cpu_quota:
                    await self._report_warnings(action.id, action.name)
            case ResizePod():
                await resize_pod(self.subject, self._pod(), action)
            case StopContainer():
                await self._stop(action)
            case RemoveContainer():
                await self._remove(action.id)
            case StopSandbox():
                await self.services.runtime.call("StopPodSandbox", cri.StopPodSandboxRequest(pod_sandbox_id=action.id))
            case RemoveSandbox():
                await self._remove_sandbox(action.id)
            case FinishPod():
                await self._finish()

    # -- sandboxes -----------------------------------------------------------------------------------------------

    async def _features(self, pod: core.Pod) -> cri.RuntimeHandlerFeatures:
        """Return the features of the pod's runtime handler, or an empty message if the runtime reports no features."""
        name = await self._handler(pod.spec.runtimeClassName)
        status = await self.services.runtime.status()
        return next(
            (handler.features for handler in status.runtime_handlers if handler.name == name),
            cri.RuntimeHandlerFeatures(),
        )

    async def _run_sandbox(self, action: RunSandbox) -> None:
        pod = self._pod()
        for sandbox_id in action.replaces:
            self.subject.event("Normal", "SandboxChanged", "Pod sandbox changed, it will be killed and re-created.")
            await self.services.runtime.call("StopPodSandbox", cri.StopPodSandboxRequest(pod_sandbox_id=sandbox_id))
        node = self.services.node_now()
        handler = await self._handler(pod.spec.runtimeClassName)
        if userns.is_requested(pod):
            userns.require_support(await self.services.runtime.status(), handler)
            userns.allocate(self._pod_dir())
        await self.volumes.mount(pod)
        config = sandbox_config(pod, action.attempt, node, userns.namespace_of(self._pod_dir()))
        if warning := omitted_servers(pod, node.dns):
            self.subject.event("Warning", "DNSConfigForming", warning)
        if node.dns.missing and not (config.dns_config.servers or (pod.spec.hostNetwork and node.dns.shared)):
            self.subject.event("Warning", "DNSConfigForming", node.dns.missing)
        await in_thread(self._create_directories, Path(config.log_directory))
        request = cri.RunPodSandboxRequest(config=config, runtime_handler=handler)
        await self.services.runtime.call("RunPodSandbox", request)

    def _create_directories(self, logs: Path) -> None:
        """Create the pod's directory, and then its log directory.

        The order matters, because a restarted kubelet uses the pod directories to find what it must clean up.
        """
        self._pod_dir().mkdir(parents=True, exist_ok=True)
        logs.mkdir(parents=True, exist_ok=True)

    async def _handler(self, class_: str) -> str:
        """Return the handler name of a RuntimeClass. Raises NotFound if the class does not exist."""
        return (await self.services.client.get(RuntimeClass, class_)).handler if class_ else ""

    async def _remove_sandbox(self, sandbox_id: str) -> None:
        await self.services.runtime.call("StopPodSandbox", cri.StopPodSandboxRequest(pod_sandbox_id=sandbox_id))
        await self.services.runtime.call("RemovePodSandbox", cri.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id))
        known = self.subject.runtime.containers if self.subject.runtime is not None else ()
        self.services.runtime.forget(c.id for c in known if c.sandbox_id == sandbox_id)

    # -- containers ----------------------------------------------------------------------------------------------

    async def _start(self, action: StartContainer) -> None:
        spec = self._spec(action.name)
        container_id = action.created or await self._create(self._pod(), spec, action)
        await self._limit_new_pod(action.sandbox_id)
        if not (await self._await_policies(action.sandbox_id) and self.launches.is_open(action.sandbox_id)):
            return
        self._link_log(action, container_id)  # first, so that a collector finds its own log as soon as it runs
        has_hook = spec.lifecycle.HasField("postStart")
        if has_hook:
            with suppress(OSError):  # a full disk must not keep the container from starting
                self._pod_dir().mkdir(parents=True, exist_ok=True)
                self._hook_marker(spec.name).touch()
        # If the kubelet was restarted during the hook, the container is already running.
        known = self.subject.runtime.containers if self.subject.runtime is not None else ()
        if not any(container.id == container_id and container.running for container in known):
            with self.launches.track():
                await self.services.runtime.call("StartContainer", cri.StartContainerRequest(container_id=container_id))
            self.subject.event("Normal", "Started", f"Started container {spec.name}", spec.name)
        if has_hook:
            await self._run_post_start(spec, container_id)
            self._hook_marker(spec.name).unlink(missing_ok=True)

    async def _await_policies(self, sandbox_id: str) -> bool:
        """Wait until NetworkPolicies apply to a new sandbox. Return False if nothing should start in it any more."""
        gate = self.services.policy_gate

        def current() -> core.Pod | None:
            sandbox = self.subject.runtime.sandbox if self.subject.runtime is not None else None
            is_current = sandbox is not None and sandbox.id == sandbox_id and self.launches.is_open(sandbox_id)
            return self.subject.pod if is_current else None

        known = self.subject.runtime.containers if self.subject.runtime is not None else ()
        has_run = any(container.sandbox_id == sandbox_id and container.started_s for container in known)
        if gate is None or has_run or self._pod().spec.hostNetwork:
            return True
        async with self._gate_lock:  # the pod's containers share one wait
            address = next((ip for ip in self.subject.ips if ":" not in ip), "")
            if address and self._isolated_sandbox != sandbox_id:
                if not await gate.wait(address, current, partial(self.subject.event, "Warning", WAITING)):
                    return False
                self._isolated_sandbox = sandbox_id
        return current() is not None

    async def _limit_new_pod(self, sandbox_id: str) -> None:
        """Apply the pod-level limits after the first container has been created, but before it starts.

        The pod's cgroup does not exist any earlier.
        """
        pod = self._pod()
        runtime = self.subject.runtime
        if has_pod_level(pod) and not (runtime is not None and runtime.has_started_containers):
            pod = with_actual_pod_resources(pod) if self.subject.is_resize_refused else pod
            await limit_pod(self.subject, pod, sandbox_id, qos.pod_limits_of(pod))

    def _link_log(self, action: StartContainer, container_id: str) -> None:
        pod = self._pod()
        node = self.services.node
        log = Path(log_directory(pod, node), action.name, f"{action.attempt}.log")
        name = link_name(pod.metadata.name, pod.metadata.namespace, action.name, container_id)
        link_log(Path(node.log_root), name, str(log))

    async def _remove(self, container_id: str) -> None:
        """Remove an exited container with its log and its termination message.

        The files are removed first, because their paths are only recorded in the container's status.
        """
        known = self.subject.runtime.containers if self.subject.runtime is not None else ()
        for container in known:
            if container.id == container_id and container.log_path:
                await in_thread(remove_log, Path(self.services.node.log_root), container.log_path)
                if container.message_path:
                    Path(container.message_path).unlink(missing_ok=True)
        self._stopped.pop(container_id, None)
        self._hook_ended.pop(container_id, None)
        await self.services.runtime.call("RemoveContainer", cri.RemoveContainerRequest(container_id=container_id))
        self.services.runtime.forget([container_id])

    async def _create(self, pod: core.Pod, spec: core.Container, action: StartContainer) -> str:
        image = await self._image(pod, spec)
        node = self.services.node_now()
        runtime = self.subject.runtime
        # The volumes of the first container were set up a moment ago, with the sandbox.
        await self.volumes.mount(pod, spec, update=runtime is not None and bool(runtime.containers))
        sources = await self._sources(pod, spec)
        images = await self._image_volumes(pod, spec)
        inputs = await in_thread(self._inputs, pod, spec, action.attempt, image, sources, images, node)
        if self.services.devices is not None:
            inputs = replace(inputs, devices=await self.services.devices.of(pod, spec))
        if self.services.device_plugins is not None:
            inputs = replace(inputs, plugged=await self.services.device_plugins.of(pod, spec))
        if any(map(wants_recursion, spec.volumeMounts)):
            inputs = replace(inputs, can_protect_submounts=(await self._features(pod)).recursive_read_only_mounts)
        if self.subject.is_resize_refused:
            pod, spec = with_actual_pod_resources(pod), with_actual_resources(pod, spec)
        inputs = replace(inputs, cycle=action.cycle, pre_stop=describe_pre_stop(spec, self._pod_ip()))
        config = container_config(pod, spec, action.attempt, action.backoff_s, node, inputs)
        claims_root = self.services.volumes.root.parent.absolute() / "claims"
        sharing = keep_id.sharing(pod, spec, inputs.volumes, self.volumes.claimed, claims_root)
        if PRIVILEGES.has_subordinate_ids or any(map(_has_foreign_owners, sharing.volumes)):
            config.annotations[id_sharing.ANNOTATION] = sharing.encode()
        attempt = runtime.sandbox.attempt if runtime is not None and runtime.sandbox is not None else 0
        sandbox = sandbox_config(pod, attempt, node, inputs.userns)
        request = cri.CreateContainerRequest(pod_sandbox_id=action.sandbox_id, config=config, sandbox_config=sandbox)
        response = await self.services.runtime.call("CreateContainer", request)
        self.subject.event("Normal", "Created", f"Created container: {spec.name}", spec.name)
        is_mapped = (node.keeps_id or PRIVILEGES.has_subordinate_ids) and keep_id.may_be_mapped(pod)
        may_be_ignored = sandbox.linux.sysctls or spec.securityContext.capabilities.add or inputs.target_id
        if is_mapped or may_be_ignored or config.linux.resources.cpu_quota > 0:
            await self._report_warnings(response.container_id, spec.name)
        return str(response.container_id)

    async def _report_warnings(self, container_id: str, name: str) -> None:
        """Record the runtime's warnings about a container as events."""
        request = cri.ContainerStatusRequest(container_id=container_id, verbose=True)
        response = await self.services.runtime.call("ContainerStatus", request)
        for warning in keep_id.warnings(response.info):
            self.subject.event("Warning", "IDMapping", warning, name)
        for warning in json.loads(response.info.get(runtime_limits.IGNORED_SETTINGS, "[]")):
            self.subject.event("Warning", "SettingIgnored", warning, name)

    def _inputs(
        self,
        pod: core.Pod,
        spec: core.Container,
        attempt: int,
        image: Image,
        sources: Sources,
        images: Mapping[str, cri.ImageSpec],
        node: Node,
    ) -> Inputs:
        """Prepare the container's files, sub-paths and environment. Runs in a thread, since it blocks on the disk."""
        volumes = self.services.volumes
        Path(log_directory(pod, self.services.node), spec.name).mkdir(parents=True, exist_ok=True)
        hosts = volumes.hosts_file(pod, hostname_of(pod), sources.pod_ips, node.dns.domain)
        mounts = [cri.Mount(container_path="/etc/hosts", host_path=str(hosts))]
        message = volumes.message_file(pod, spec.name, attempt)
        target = spec.terminationMessagePath or "/dev/termination-log"
        mounts.append(cri.Mount(container_path=target, host_path=str(message)))
        paths = self.subject.volume_paths.copy()
        variables = environment(pod, spec, replace(sources, env_files=read_env_files(spec, paths)))
        node_mounts = volumes.node_mounts(pod, self.volumes.claimed)
        subpaths = {}
        for index, mount in enumerate(spec.volumeMounts):
            if (path := subpath_of(mount, variables)) and mount.name not in images:
                volume = volume_path(mount, paths)
                nested = node_mounts.get(mount.name, ())
                subpaths[index] = str(volumes.subpath(pod, spec.name, index, volume, path, nested))
        return Inputs(
            environment=variables,
            volumes=paths,
            subpaths=subpaths,
            node_mounts=node_mounts,
            image_ref=image.ref,
            image_user=image.user,
            mounts=mounts,
            message_path=str(message),
            images=images,
            target_id=self._target_of(pod, spec),
            userns=userns.namespace_of(self._pod_dir()),
        )

    def _target_of(self, pod: core.Pod, spec: core.Container) -> str:
        """Return the ID of an ephemeral container's target container, or "" if there is no target.

        Raises ConfigError or OSError if the target is not running.
        """
        added = (
            container
            for container in pod.spec.ephemeralContainers
            if container.ephemeralContainerCommon.name == spec.name
        )
        if not (name := next((container.targetContainerName for container in added), "")):
            return ""
        target = self.subject.runtime.newest(name) if self.subject.runtime is not None else None
        if target is None:
            raise ConfigError(f'target container "{name}" is not running')
        if not target.running:  # with Kubernetes, the runtime reports this as a CreateContainerError
            raise OSError(f'target container "{name}" is not running')
        return target.id

    async def _stop(self, action: StopContainer) -> None:
        """Stop a container within its grace period, after its preStop hook and the containers in ``action.after``."""
        self.subject.event("Normal", "Killing", action.reason, action.name)
        grace_s = action.grace_s
        spec = self.subject.spec(action.name)
        stopped = self._stopped[action.id]
        predecessors = [self._stopped[container_id] for container_id in action.after]
        if spec is not None and spec.lifecycle.HasField("preStop") and grace_s > 0:
            if action.id in self._hook_ended:  # an earlier stop has begun the hook
                predecessors.append(self._hook_ended[action.id])
            else:
                grace_s = await self._run_pre_stop(spec, action)
        if predecessors and grace_s > 0:
            grace_s = await _wait_within_grace(predecessors, grace_s)
        request = cri.StopContainerRequest(container_id=action.id, timeout=grace_s)
        await self.services.runtime.call("StopContainer", request, grace_s + STOP_MARGIN_S)
        stopped.set()

    def note_exits(self, runtime: PodRuntime) -> None:
        """Mark exited containers as stopped, even if StopContainer failed, so that waiting sidecars can stop too."""
        for container in runtime.containers:
            if container.over and container.id in self._stopped:
                self._stopped[container.id].set()

    # -- hooks ---------------------------------------------------------------------------------------------------

    def unfinished_hooks(self) -> set[str]:
        """Return the names of the containers whose postStart hook is running, or was interrupted."""
        pod = self._pod()
        regular = (*pod.spec.initContainers, *pod.spec.containers)
        hooked = [spec for spec in regular if spec.lifecycle.HasField("postStart")]
        return {spec.name for spec in hooked if os.access(self._hook_marker(spec.name), os.F_OK)}

    def _hook_marker(self, name: str) -> Path:
        """Return the path of an empty file that exists from a container's start until its postStart hook has ended."""
        return self._pod_dir() / f"post-start-{name}"

    async def _run_post_start(self, spec: core.Container, container_id: str) -> None:
        """Run the postStart hook. If it fails, stop the container and raise HookFailed."""
        try:
            await self._hook(spec.lifecycle.postStart, spec, container_id)
        except HookFailed as err:
            self.subject.event("Warning", "FailedPostStartHook", f"PostStartHook failed: {err}", spec.name)
            reason = f"Container {spec.name} failed its postStart hook"
            await self._stop(StopContainer(container_id, spec.name, grace_of(self._pod()), reason))
            self._hook_marker(spec.name).unlink(missing_ok=True)
            raise

    async def _run_pre_stop(self, spec: core.Container, action: StopContainer) -> int:
        """Run the preStop hook, and return the remaining grace period."""
        clock = asyncio.get_running_loop().time
        started = clock()
        ended = self._hook_ended[action.id] = asyncio.Event()
        try:
            async with asyncio.timeout(action.grace_s):
                await self._hook(spec.lifecycle.preStop, spec, action.id)
        except (HookFailed, TimeoutError) as err:
            message = f"PreStopHook failed: {str(err) or 'timed out'}"
            self.subject.event("Warning", "FailedPreStopHook", message, spec.name)
        finally:
            ended.set()
        return max(action.grace_s - round(clock() - started), MIN_GRACE_S)

    async def _hook(self, handler: core.LifecycleHandler, spec: core.Container, container_id: str) -> None:
        await run_hook(handler, spec, container_id, self._pod_ip(), self.services.runtime, self.services.http)

    def _pod_ip(self) -> str:
        return next(iter(self.subject.ips), "127.0.0.1")

    # -- images --------------------------------------------------------------------------------------------------

    async def _prefetch(self, name: str) -> None:
        spec = self._spec(name)
        auths = credentials(spec.image, await self._pull_secrets(self._pod()))

        def record_event(type_: str, reason: str, message: str) -> None:
            if reason == "Pulled":
                self._prefetched.add(name)
            self.subject.event(type_, reason, message, name)

        await self.services.images.prefetch(spec, auths, record_event, self._backoffs)

    async def _image_volumes(self, pod: core.Pod, spec: core.Container) -> dict[str, cri.ImageSpec]:
        """Pull the images of a container's image volumes as needed, and return them by volume name."""
        mounted = {mount.name for mount in spec.volumeMounts}
        images = {}
        for volume in pod.spec.volumes:
            if volume.name in mounted and volume.volumeSource.HasField("image"):
                source = volume.volumeSource.image
                image_spec = core.Container(name=spec.name, image=source.reference, imagePullPolicy=source.pullPolicy)
                image = await self._image(pod, image_spec)
                images[volume.name] = cri.ImageSpec(image=image.ref, user_specified_image=source.reference)
        return images

    async def _image(self, pod: core.Pod, spec: core.Container) -> Image:
        def record_event(type_: str, reason: str, message: str) -> None:
            self.subject.event(type_, reason, message, spec.name)

        def is_prefetched() -> bool:
            return spec.name in self._prefetched

        auths = credentials(spec.image, await self._pull_secrets(pod))
        image = await self.services.images.ensure(spec, auths, record_event, self._backoffs, is_prefetched)
        self._prefetched.discard(spec.name)
        return image

    async def _pull_secrets(self, pod: core.Pod) -> list[core.Secret]:
        names = {reference.name for reference in pod.spec.imagePullSecrets if reference.name}
        secrets = await fetch(self.services.client, core.Secret, names, pod.metadata.namespace)
        if missing := ", ".join(name for name, secret in secrets.items() if secret is None):
            message = (
                f"Unable to retrieve some image pull secrets ({missing}); attempting to pull the image may not succeed."
            )
            self.subject.event("Warning", "FailedToRetrieveImagePullSecret", message)
        return [secret for secret in (*secrets.values(), self._node_logins()) if secret is not None]

    def _node_logins(self) -> core.Secret | None:
        """Return the node's registry credentials (config.json) as a pull secret, or None if the file is missing."""
        path = self.services.logins_file
        if path is None or not path.is_file():
            return None
        return core.Secret(metadata={"name": str(path)}, data={".dockerconfigjson": path.read_bytes()})

    # -- the API -------------------------------------------------------------------------------------------------

    async def _sources(self, pod: core.Pod, spec: core.Container) -> Sources:
        """Fetch the objects that the container's variables refer to."""
        client = self.services.client
        namespace = pod.metadata.namespace
        map_names, secret_names = objects_of_variables([spec])
        maps = await fetch(client, core.ConfigMap, map_names, namespace)
        secrets = await fetch(client, core.Secret, secret_names, namespace)
        return replace(self.subject.sources(), config_maps=maps, secrets=secrets, services=self.services.service_list())

    async def _finish(self) -> None:
        pod = self._pod()
        try:
            await self.services.client.delete(
                core.Pod, pod.metadata.name, pod.metadata.namespace, grace_period_seconds=0, uid=self.subject.uid
            )
        except errors.NotFound, errors.Conflict:
            log.debug("pod already gone", extra={"pod": self.subject.key})

    def _pod(self) -> core.Pod:
        """Return the latest known version of the pod, even if the pod has since been deleted."""
        pod = self.subject.pod or self.subject.last_pod
        if pod is None:
            raise ConfigError("the pod is gone")
        return pod

    def _pod_dir(self) -> Path:
        return self.services.volumes.pod_dir(self.subject.uid)

    def _spec(self, name: str) -> core.Container:
        spec = self.subject.spec(name)
        if spec is None:
            raise ConfigError(f"the pod has no container {name}")
        return spec


async def _wait_within_grace(events: list[asyncio.Event], grace_s: int) -> int:
    """Wait until all events are set or the grace period ends, and return the grace period that remains."""
    clock = asyncio.get_running_loop().time
    started = clock()
    with suppress(TimeoutError):
        async with asyncio.timeout(grace_s):
            for event in events:
                await event.wait()
    return max(grace_s - round(clock() - started), min(grace_s, MIN_GRACE_S))


def _has_foreign_owners(volume: id_sharing.SharedVolume) -> bool:
    """Return whether a volume has emulated owners from a time with ptrace, which the runtime must make real."""
    return volume.is_owned and layer_format().has_real_owners and owner_records.is_volume(volume.path)
