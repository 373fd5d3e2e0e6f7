"""Creates, stops and removes pod sandboxes."""

import asyncio
import functools
import logging
import secrets
import socket
import time
from collections.abc import Collection, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import in_thread, run_all, shielded
from knarr.containers.shared_memory import SharedMemory
from knarr.cri_runtime.network.errors import HostPortTaken, NetworkError
from knarr.cri_runtime.network.types import HostNetwork, PodIdentity
from knarr.cri_runtime.pod import extensions, files, lifecycle, spec
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.creation import ipc_donor
from knarr.cri_runtime.pod.errors import InvalidConfig, NameTaken, NotFound, ShimFailed, SupervisorExited
from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.records import SandboxRecord
from knarr.cri_runtime.pod.reports import finalize_containers, on_event
from knarr.cri_runtime.pod.sandbox_pool import SandboxPool
from knarr.cri_runtime.pod.shim_client import Supervisor
from knarr.cri_runtime.pod.state import RuntimeState, Sandbox, roll_back, sandbox_name
from knarr.cri_runtime.pod.validate import has_user_namespace, validate_sandbox
from knarr.cri_runtime.shim.messages import SYSCTL_STEP
from knarr.cri_runtime.shim.supervisor import NETNS, SHARED, SHM
from knarr.linux.constants import MNT_DETACH
from knarr.linux.directories import remove_tree
from knarr.linux.mount import umount2
from knarr.protos.cri import runtime_pb2 as cri
lazy from knarr.containers.port_users import find_user

log = logging.getLogger(__name__)

HANDLERS: Collection[str] = ("", "knarr", "runc", "nvidia")
"""The accepted runtime handler names. "runc" is an alias so that RuntimeClasses from other clusters work."""
SHM_BYTES = 64 << 20
KILLED = 137
"""The exit code of commands that were killed with their pod."""


class Sandboxes:
    """Creates, stops and removes pod sandboxes. A canceled operation is either completed or rolled back."""

    def __init__(self, runtime: RuntimeState, containers: Containers) -> None:
        self._runtime = runtime
        self._containers = containers
        self._memory = SharedMemory(runtime.state / "pods")
        self._pool = SandboxPool(self._precreate, self._roll_back)

    async def aclose(self) -> None:
        """Remove the pre-created sandboxes that no pod has taken. Pods keep running."""
        await self._pool.aclose()

    async def run(self, config: cri.PodSandboxConfig, handler: str, aftercare: tuple[str, ...] = ()) -> str:
        """Create and start a sandbox, and return its ID.

        ``aftercare`` is the program to run when one of its containers exits. Raises InvalidConfig, NameTaken,
        NetworkError, ShimFailed.
        """
        validate_sandbox(config, handler, HANDLERS)
        record = replace(_new_record(config, handler), aftercare=aftercare)
        name = sandbox_name(record)
        if name in self._runtime.names:
            meta = config.metadata
            raise NameTaken(
                f"pod sandbox {meta.namespace}/{meta.name} (uid {meta.uid}, attempt {meta.attempt}) already exists: "
                f"remove it or increase the attempt"
            )
        self._runtime.names.add(name)
        sandbox: Sandbox | None = None
        try:
            sandbox = await self._pool.take(config) or Sandbox(record)
            try:
                await shielded(self._make(sandbox, record))
            except ShimFailed as err:
                raise _sysctl_error(err) from err
            await self._runtime.hooks.run_pod(sandbox.record)
            if sandbox.require_supervisor().connection.closed:  # from here on _on_supervisor_exit handles it
                raise SupervisorExited
        except BaseException:
            try:
                if sandbox is not None:
                    await roll_back(self._roll_back(sandbox))
            finally:
                self._runtime.names.discard(name)
            raise
        record = sandbox.record
        self._runtime.sandboxes[record.id] = sandbox
        for kind in (Kind.CREATED, Kind.STARTED):
            self._runtime.events.publish(record.id, record.id, kind)
        log.info("sandbox started", extra={"sandbox": record.id[:13], "pod": _full_name(config)})
        return record.id

    def prepare_next(self, container_name: str) -> None:
        """Pre-create sandboxes for future pods after a container has started.

        This is skipped while other pods or containers are being created, to avoid competing for the CPU.
        """
        runtime = self._runtime
        container = runtime.containers.get(container_name)
        sandbox = container and runtime.sandboxes.get(container.record.sandbox_id)
        if sandbox and len(runtime.names) == len(runtime.sandboxes) + len(runtime.containers):
            self._pool.prepare(sandbox.record.message)

    async def _precreate(self, kind: cri.PodSandboxConfig) -> Sandbox:
        """Create a spare sandbox for a future pod, rolling back on failure.

        Raises ShimFailed, NetworkError, OSError.
        """
        sandbox = Sandbox(_new_record(kind, ""))
        try:
            await self._start_supervisor(sandbox, None)
            if self._runtime.network.is_pod_independent:
                await self._attach(sandbox)
        except BaseException:
            await roll_back(self._roll_back(sandbox))
            raise
        return sandbox

    async def _make(self, sandbox: Sandbox, requested: SandboxRecord) -> None:
        """Set up ``sandbox``, which may be new or pre-created, to match the ``requested`` record."""
        record = sandbox.record = replace(requested, id=sandbox.record.id, ips=sandbox.record.ips)
        config = record.message
        joined = self._network_donor(config)
        host = self._runtime.host_network
        hostname = joined.message.hostname if joined else _hostname(record, config, host)
        if host and record.host_network:
            await self._runtime.network.publish(record.id, config.port_mappings)
        precreated = sandbox.supervisor
        if precreated is None:
            await self._start_supervisor(sandbox, hostname)
        if _has_own_address(record) and (not record.ips or config.port_mappings):  # pre-created without mappings
            await self._attach(sandbox)
        await self._protect(sandbox.record)
        shared = self._runtime.sandbox_state(record.id) / SHARED
        _write_files(shared, sandbox.record, config, hostname, host)
        if joined:
            sandbox.record = replace(record, ips=joined.ips)
            joined_shared = self._runtime.sandbox_state(joined.id) / SHARED
            for name in ("hosts", "resolv.conf"):
                (shared / name).write_bytes((joined_shared / name).read_bytes())  # with their containers' changes
        config.hostname = hostname
        sandbox.record = replace(sandbox.record, config=config.SerializeToString())
        durable = self._runtime.records.create(sandbox.record)
        if precreated is not None:
            await precreated.request("settle", **_pod_settings(record, hostname, host))
        await durable

    async def set_network(self, name: str, is_attached: bool, mappings: Iterable[cri.PortMapping]) -> tuple[str, ...]:
        """Connect a sandbox to the pod network or disconnect it, and return the sandbox's IP addresses.

        ``mappings`` are the host ports to publish. Raises NotFound, WrongState, InvalidConfig, NetworkError.
        """
        sandbox = self._runtime.sandbox(name)
        async with sandbox.lock:
            before = sandbox.record
            lifecycle.require_ready(before)
            if before.host_network or extensions.requested_network(before.message) not in ("", "none"):
                raise InvalidConfig("pod_sandbox_id", "needs a pod with a network of its own")
            if not is_attached:
                await self._detach(before)
                sandbox.record = replace(sandbox.record, ips=())
            elif not before.ips:
                await self._attach(sandbox)
                await self._protect(sandbox.record)
            if sandbox.record != before:
                await self._runtime.records.save(sandbox.record)
            if is_attached:
                await self._runtime.network.publish(before.id, mappings)
            return sandbox.record.ips

    async def _attach(self, sandbox: Sandbox) -> None:
        record = sandbox.record
        config = record.message
        dns = {name: list(getattr(config.dns_config, name)) for name in ("servers", "searches", "options")}
        identity = PodIdentity(
            config.metadata.namespace,
            config.metadata.name,
            config.metadata.uid,
            config.annotations,
            dns if any(dns.values()) else {},
            config.annotations.get(extensions.LINEAGE, ""),
            config.annotations.get(extensions.CONFINEMENT) == "internal",
        )
        netns = self._runtime.sandbox_state(record.id) / NETNS
        try:
            network = await self._runtime.network.attach(record.id, netns, identity, config.port_mappings)
        except HostPortTaken as err:
            if err.endpoint and (user := await asyncio.to_thread(find_user, *err.endpoint)) and not user.pid:
                raise HostPortTaken(f"{err} ({user.name}): choose another port, or {user.remedy}") from err
            raise
        sandbox.record = replace(sandbox.record, ips=tuple(network.ips))

    async def _protect(self, record: SandboxRecord) -> None:
        """Block other hosts from reaching a Docker container's unpublished ports.

        Kubernetes pods are not affected. Raises NetworkError.
        """
        if record.ips and extensions.is_restartable(record.message) and _has_own_address(record):
            await self._runtime.network.make_private(record.id)

    def _network_donor(self, config: cri.PodSandboxConfig) -> SandboxRecord | None:
        """Return the sandbox whose network the config asks to join, if any.

        Raises InvalidConfig, NotFound, WrongState.
        """
        network = extensions.requested_network(config)
        if network in ("", "none"):
            return None
        record = self._runtime.sandbox(network).record
        lifecycle.require_ready(record)
        if record.host_network or has_user_namespace(record.message.linux.security_context.namespace_options):
            text = "can only join the network of a pod that has its own network and no user namespace"
            raise InvalidConfig(f'config.annotations["{extensions.NETWORK}"]', text)
        return record

    async def _start_supervisor(self, sandbox: Sandbox, hostname: str | None) -> None:
        """Start the pod's supervisor process, and wait until the pod's namespaces exist. Raises ShimFailed.

        ``hostname`` is None for a pre-created sandbox, which is configured later.
        """
        record = sandbox.record
        state = self._runtime.sandbox_state(record.id)
        state.mkdir(parents=True, mode=0o700)
        joined = self._network_donor(record.message)
        netns = str(self._runtime.sandbox_state(joined.id) / NETNS) if joined else ""
        host = self._runtime.host_network
        rest = {"ahead": True} if hostname is None else _pod_settings(record, hostname, host)
        pod = _shim_pod(record, state, netns, host) | rest
        if donor := ipc_donor(self._runtime, record.message):
            lifecycle.require_ready(donor.record)
            pod["join_ipc"] = donor.require_supervisor().pid
        sandbox.supervisor = await Supervisor.start(self._runtime.zygote, pod, state, *self.callbacks(sandbox))

    def callbacks(self, sandbox: Sandbox) -> tuple[Any, Any]:
        """Return the event handler and the disconnect handler for the connection to a sandbox's supervisor."""
        return (
            functools.partial(on_event, self._runtime, sandbox),
            functools.partial(self._on_supervisor_exit, sandbox),
        )

    def _on_supervisor_exit(self, sandbox: Sandbox) -> None:
        """Stop a pod whose supervisor process has exited unexpectedly."""
        # If the supervisor was asked to quit, sandbox.supervisor is already None.
        if sandbox.supervisor is None or sandbox.record.id not in self._runtime.sandboxes:
            self._pool.discard_dead()
            return
        log.warning("supervisor died; stopping its pod", extra={"sandbox": sandbox.record.id[:13]})
        sandbox.supervisor = None
        sandbox.record = replace(sandbox.record, ready=False)
        _abort_execs(sandbox)
        self._runtime.spawn(self._stop_without_supervisor(sandbox))

    async def _stop_without_supervisor(self, sandbox: Sandbox) -> None:
        await self._stop(sandbox)
        # An ordinary stop must not do this, because after a reboot the recorded IDs belong to other objects.
        isolation().remove_ipc_objects(self._shm_of(sandbox))

    async def stop(self, name: str) -> None:
        """Kill a sandbox's containers, and release its network and namespaces. Unknown IDs are ignored."""
        try:
            sandbox = self._runtime.sandbox(name)
        except NotFound:
            return
        await self._runtime.operations.run(self._stop(sandbox))

    async def _stop(self, sandbox: Sandbox) -> None:
        """Stop a sandbox under its lock. Do not cancel this call, or the sandbox may be left half stopped."""
        async with sandbox.lock:
            if not sandbox.ended:
                await self.end(sandbox)

    async def end(self, sandbox: Sandbox) -> None:
        """Stop a sandbox, even if it is already partly stopped. The caller must hold the sandbox's lock.

        Raises OSError, or NetworkError if the pod's network cannot be released.
        """
        record = sandbox.record = replace(sandbox.record, ready=False)
        # The record can be saved concurrently, because recovery stops the sandbox again after a crash.
        await run_all(self._stop_containers(sandbox), self._detach(record), self._save_stopped(record))
        await self._stop_supervisor(sandbox)
        _abort_execs(sandbox)
        await finalize_containers(self._runtime, record.id)  # those that the supervisor did not stop
        sandbox.ended = True
        await self._discard_shm(sandbox)
        self._runtime.events.publish(record.id, record.id, Kind.STOPPED)
        log.info("sandbox stopped", extra={"sandbox": record.id[:13]})

    async def _discard_shm(self, sandbox: Sandbox) -> None:
        """Delete the /dev/shm of a stopped sandbox once no pod uses it. Without namespaces, it is not a mount."""
        shm = self._shm_of(sandbox)
        if (shm.exists() or self._memory.has(shm)) and shm not in self._shm_in_use():
            await in_thread(self._memory.remove, shm)

    def _shm_of(self, sandbox: Sandbox) -> Path:
        config = sandbox.record.message
        owner = extensions.trusted_annotation(config, config.annotations, extensions.IPC) or sandbox.record.id
        return self._runtime.sandbox_state(owner) / SHARED / SHM

    def _shm_in_use(self) -> set[Path]:
        return {self._shm_of(sandbox) for sandbox in self._runtime.sandboxes.values() if not sandbox.ended}

    async def _stop_containers(self, sandbox: Sandbox) -> None:
        if sandbox.supervisor is not None:
            await sandbox.supervisor.kill_containers()
        await finalize_containers(self._runtime, sandbox.record.id)
        await self._runtime.hooks.stop_pod(sandbox.record)

    async def _save_stopped(self, record: SandboxRecord) -> None:
        try:
            await self._runtime.records.save(record)
        except OSError as err:  # continue: a full disk must not keep a pod alive, and recovery finds no supervisor
            log.warning("cannot save a stopped sandbox", extra={"sandbox": record.id[:13], "cause": str(err)})

    async def _detach(self, record: SandboxRecord) -> None:
        """Release the pod's network. Call it before the supervisor exits and removes the network namespace."""
        if _has_own_address(record) or (record.host_network and self._runtime.host_network):
            netns = self._runtime.sandbox_state(record.id) / NETNS
            await self._runtime.network.detach(record.id, netns if netns.exists() else None)

    async def _stop_supervisor(self, sandbox: Sandbox) -> None:
        supervisor, sandbox.supervisor = sandbox.supervisor, None
        await self._runtime.shared_proxy.close(self._runtime.sandbox_state(sandbox.record.id))
        if supervisor is not None:
            await supervisor.quit()
        unmount(self._runtime.sandbox_state(sandbox.record.id))

    async def _roll_back(self, sandbox: Sandbox) -> None:
        """Remove a sandbox that clients have never seen, because it is a spare or its creation failed."""
        try:
            await self._detach(sandbox.record)
        except NetworkError as err:  # the network tries again at the next start
            log.warning("cannot release a pod's network", extra={"sandbox": sandbox.record.id[:13], "cause": str(err)})
        await self._stop_supervisor(sandbox)
        await self._runtime.records.delete(sandbox.record)
        await self.discard_leftover(self._runtime.sandbox_state(sandbox.record.id))  # if canceled in the fork

    async def remove(self, name: str) -> None:
        """Stop the sandbox if needed, then remove its containers and the sandbox itself. Ignores unknown ids."""
        try:
            sandbox = self._runtime.sandbox(name)
        except NotFound:
            return
        await self._runtime.operations.run(self._remove(sandbox))

    async def _remove(self, sandbox: Sandbox) -> None:
        async with sandbox.lock:
            if sandbox.record.id in self._runtime.sandboxes:
                if not sandbox.ended:
                    await self.end(sandbox)
                await self._forget(sandbox)

    async def _forget(self, sandbox: Sandbox) -> None:
        record = sandbox.record
        containers = self._runtime.containers_of(record.id)
        await run_all(*(self._containers.clear(container) for container in containers))
        await self._runtime.erase(record, *(container.record for container in containers))
        for container in containers:
            self._containers.forget(container)
        self._runtime.sweep_cgroup_parents()
        del self._runtime.sandboxes[record.id]
        self._runtime.names.discard(sandbox_name(record))
        self._runtime.events.publish(record.id, record.id, Kind.DELETED)
        await self._runtime.hooks.remove_pod(record)

    async def update_resources(
        self, name: str, overhead: cri.LinuxContainerResources, resources: cri.LinuxContainerResources
    ) -> None:
        """Store the resource limits of the pod as a whole in its record. Raises NotFound."""
        sandbox = self._runtime.sandbox(name)
        async with sandbox.lock:
            config = self._runtime.sandbox(sandbox.record.id).record.message  # it may have been removed
            config.linux.overhead.CopyFrom(overhead)
            config.linux.resources.CopyFrom(resources)
            sandbox.record = replace(sandbox.record, config=config.SerializeToString())
            await self._runtime.records.save(sandbox.record)

    # --- after a restart

    async def discard_leftover(self, state: Path) -> None:
        """Clean up a sandbox that has no record, because its creation or removal was interrupted."""
        supervisor = await Supervisor.find(state, lambda event: None, lambda: None)
        if supervisor is not None:
            await supervisor[0].kill_containers()
            await supervisor[0].quit()
        unmount(state)
        if state / SHARED / SHM not in self._shm_in_use():
            self._memory.remove(state / SHARED / SHM)
        remove_tree(state)

    def discard_unused_shm(self) -> None:
        """Delete what pods and builds that are no longer running have left in the host's shared memory."""
        self._memory.remove_all(kept=self._shm_in_use())


def _abort_execs(sandbox: Sandbox) -> None:
    """Report all of the pod's running exec commands as killed by SIGKILL."""
    for waiting in sandbox.execs.values():
        if not waiting.done():
            waiting.set_result(KILLED)


def unmount(state: Path) -> None:
    """Unmount what a supervisor mounted in a sandbox's state directory. Idempotent."""
    for name in (NETNS, SHARED):
        try:
            umount2(str(state / name), MNT_DETACH)
        except OSError:
            pass  # EINVAL, ENOENT: not mounted


def _new_record(config: cri.PodSandboxConfig, handler: str) -> SandboxRecord:
    options = config.linux.security_context.namespace_options
    return SandboxRecord(
        id=secrets.token_hex(32),
        config=config.SerializeToString(),
        runtime_handler=handler,
        created_at=time.time_ns(),
        ready=True,
        host_network=options.network == cri.NODE,
    )


def _hostname(record: SandboxRecord, config: cri.PodSandboxConfig, host: HostNetwork | None) -> str:
    # A container of the engine keeps its name in /etc/hostname, even in the node's UTS namespace.
    is_named = extensions.is_restartable(config) and config.hostname and host is None
    if extensions.uses_node_hostname(config) and not is_named:
        return host.hostname if host else socket.gethostname()
    return config.hostname or record.id[:12]


def _shares_uts(config: cri.PodSandboxConfig, host: HostNetwork | None) -> bool:
    """Return whether the pod shares the host's UTS namespace. It never does if the node has its own hostname."""
    return host is None and extensions.uses_node_hostname(config)


def _has_own_address(record: SandboxRecord) -> bool:
    network = extensions.requested_network(record.message)
    return not record.host_network and (not network or (network == "none" and bool(record.ips)))


def _shim_pod(record: SandboxRecord, state: Path, joined_netns: str, host: HostNetwork | None) -> dict[str, Any]:
    config = record.message
    options = config.linux.security_context.namespace_options
    return {
        "id": record.id,
        "state": str(state),
        "network": "host" if record.host_network and host is None else "pod",
        "uts": "host" if _shares_uts(config, host) else "pod",
        "join": str(host.netns) if record.host_network and host else joined_netns,
        "loopback": extensions.requested_network(config) == "none",
        "ipc": "host" if options.ipc == cri.NODE else "pod",
        "pid": "pod" if options.pid == cri.POD else "container",
        "userns": spec.user_namespace(options),
        "shm_bytes": extensions.shm_bytes(config) or SHM_BYTES,
    }


def _pod_settings(record: SandboxRecord, hostname: str, host: HostNetwork | None) -> dict[str, Any]:
    """Return the pod's ID, hostname and sysctls for the supervisor process."""
    own_name = "" if _shares_uts(record.message, host) else hostname
    return {"id": record.id, "hostname": own_name, "sysctls": dict(record.message.linux.sysctls)}


def _sysctl_error(err: ShimFailed) -> ShimFailed | InvalidConfig:
    """Convert a rejected sysctl to InvalidConfig, and return any other error unchanged."""
    _, separator, name = err.step.partition(SYSCTL_STEP)
    return InvalidConfig(f'config.linux.sysctls["{name}"]', f"rejected by the kernel: {err.text}") if separator else err


def _write_files(
    shared: Path, record: SandboxRecord, config: cri.PodSandboxConfig, hostname: str, host: HostNetwork | None
) -> None:
    (shared / "hostname").write_text(f"{hostname}\n", "utf-8")
    hosts = files.read("/etc/hosts") if record.host_network else ""
    if hosts and host:
        hosts = f"{hosts.rstrip()}\n{host.address}\t{host.hostname}\n"
    (shared / "hosts").write_text(hosts or files.hosts(record.ips, hostname), "utf-8")
    has_dns_config = config.HasField("dns_config")
    is_on_host = record.host_network and host is None
    resolv = files.resolv_conf(config.dns_config) if has_dns_config else files.node_resolv_conf(is_on_host)
    (shared / "resolv.conf").write_text(resolv, "utf-8")


def _full_name(config: cri.PodSandboxConfig) -> str:
    return f"{config.metadata.namespace}/{config.metadata.name}"
