"""Run the commands of RUN in pods of their own, which CRI does not list.

Such a pod has the same namespaces, network, capabilities and seccomp profile as others, but no record. So CRI does not
show it, and a kubelet does not remove it as an unknown pod. If the runtime is killed during a build, its next start
removes the pod's directories, as for every pod without a record, and :meth:`PodRunner.after_recovery` removes the
cgroup.
"""

import asyncio
import hashlib
import logging
import os
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import in_thread, shielded
from knarr.containers.shared_memory import SharedMemory
from knarr.cri_runtime.build.binds import MOUNTS, make_binds, unmount_below
from knarr.cri_runtime.build.mounts import MountSource
from knarr.cri_runtime.build.runner import Output, RunError, RunResult, Shell
from knarr.cri_runtime.build.state import RunCommand
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.types import PodIdentity
from knarr.cri_runtime.pod import emulation, files, lifecycle, spec
from knarr.cri_runtime.pod.errors import PodError
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.sandboxes import SHM_BYTES, unmount
from knarr.cri_runtime.pod.sessions import Session
from knarr.cri_runtime.pod.shim_client import Supervisor
from knarr.cri_runtime.pod.spec_file import write_spec
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.cri_runtime.pod.users import User, user_in_layers
from knarr.cri_runtime.shim.spec import Mount, Spec
from knarr.cri_runtime.shim.supervisor import NETNS, SHARED
from knarr.linux import host_access
from knarr.linux.directories import remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

_HOSTNAME = "buildkitsandbox"
_DEFAULT_SHELL = ("/bin/sh",)
_LINE_BYTES_MAX = 64 << 10
"""The length above which an output line is reported in several chunks."""
_READ_BYTES = 64 << 10


class PodRunner:
    """Runs each RUN instruction in its own temporary pod."""

    def __init__(self, runtime: RuntimeState) -> None:
        self._runtime = runtime
        digest = hashlib.sha256(os.fsencode(runtime.root)).hexdigest()
        self.cgroup = f"/knarr-build-{digest[:8]}"
        """The parent cgroup of this runtime's RUN commands. It exists only while a command is running."""

    @classmethod
    def after_recovery(cls, runtime: RuntimeState) -> PodRunner:
        """Create the runner after a restart of the runtime, and clean up the builds of a killed runtime first."""
        runner = cls(runtime)
        runner._discard_leftovers()
        return runner

    def _discard_leftovers(self) -> None:
        """Remove the mounts, state directories and cgroups of builds that were running when the runtime was killed.

        Their processes died with their supervisors.
        """
        for state in (self._runtime.state / "pods").glob("*"):
            unmount_below(state)
            if not any(state.joinpath(MOUNTS).glob("*")):
                continue
            remove_tree(state)
        for name in self._runtime.cgroups.children(self.cgroup):
            self._runtime.cgroups.remove(f"{self.cgroup}/{name}")
        self._runtime.cgroups.remove(self.cgroup)

    @asynccontextmanager
    async def run(
        self, command: RunCommand, lower: Sequence[Path], output: Output, mounts: Sequence[MountSource] = ()
    ) -> AsyncIterator[RunResult]:
        """Run a command in a new pod (:meth:`.runner.Runner.run`)."""
        run = _Run(self._runtime, f"{self.cgroup}/{secrets.token_hex(16)}", command, lower, mounts)
        async with AsyncExitStack() as stack:
            stack.push_async_callback(_clean_up_shielded, run)
            try:
                code = await run.execute(output)
            except (PodError, NetworkError) as err:
                raise RunError(str(err)) from err
            yield RunResult(code, run.home / "upper", run.shell, run.changed_network_files())


async def _clean_up_shielded(run: _Run) -> None:
    """Clean up completely, even if the build is canceled meanwhile."""
    await shielded(run.clean_up())


class _Run:
    """The temporary pod in which one RUN instruction executes."""

    def __init__(
        self,
        runtime: RuntimeState,
        cgroup: str,
        command: RunCommand,
        lower: Sequence[Path],
        mounts: Sequence[MountSource],
    ) -> None:
        self._runtime = runtime
        self._command = command
        self._lower = lower
        self._mounts = mounts
        self.id = secrets.token_hex(32)
        self._shell_id = f"{self.id}-shell"
        # Command and shell have separate cgroups: Linux 6.18 was seen to kill new processes at once in a cgroup that
        # cgroup.kill has emptied.
        self._cgroups = {self.id: cgroup, self._shell_id: f"{cgroup}-shell"}
        self.home = runtime.container_home(self.id)
        self._state = runtime.sandbox_state(self.id)
        self._shared = self._state / SHARED
        self._supervisor: Supervisor | None = None
        self._binds: list[Mount] = []
        self._network_files: dict[str, bytes] = {}
        self._exits: dict[str, asyncio.Future[int]] = {}
        """A future for the exit code of each container (the RUN command or the debug shell), by container ID."""

    async def execute(self, output: Output) -> int:
        """Create the pod, run the command, and return its exit code. Raises PodError, NetworkError, OSError."""
        await shielded(self._set_up())
        async with _lines(output) as ends:
            config = self._config(self._command.argv)
            return await (await self._start(self.id, config, attach=["stdout", "stderr"], fds=ends))

    async def _set_up(self) -> None:
        """Create the pod's directories, supervisor process, network and mounts.

        This method must not be canceled, because the cleanup would miss resources that are still being created.
        """
        for name in ("upper", "work"):
            (self.home / name).mkdir(parents=True)
        self._state.mkdir(parents=True, mode=0o700)
        pod = self._pod()
        self._supervisor = await Supervisor.start(
            self._runtime.zygote, pod, self._state, self._on_event, self._on_supervisor_exit
        )
        self._write_files(())
        await self._attach()
        mounts = [*self._mounts, *_script(self._command)]
        self._binds = await in_thread(make_binds, mounts, self.home, self._state)

    async def shell(self) -> Shell:
        """Start a shell as another container of the pod, with the same layers (:data:`.runner.OpenShell`)."""
        assert self._supervisor is not None
        name = self._shell_id
        config = self._config(self._command.argv[:1] if self._command.shell else _DEFAULT_SHELL)
        config.tty = config.stdin = True
        # A volatile overlay can be mounted only once, which a mark in its work directory ensures. Recreate that
        # directory; the upper directory with the command's changes is intact.
        await in_thread(remove_tree, self.home / "work")
        (self.home / "work").mkdir()
        read, write = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(read, False)
        try:
            exited = await self._start(name, config, attach=["stdout"], fds=[write])
            _, (terminal,) = await self._supervisor.request(
                "attach", container=name, stdout=False, stderr=False, stdin=True
            )
        except BaseException:
            os.close(read)
            raise
        finally:
            os.close(write)
        os.set_blocking(terminal, False)
        return _Shell(read, terminal, exited)

    async def _attach(self) -> None:
        """Set up the pod's network, unless the network mode is ``none`` or ``host``."""
        if self._command.network == "default":
            identity = PodIdentity("knarr-build", "build", self.id)
            network = await self._runtime.network.attach(self.id, self._state / NETNS, identity, [])
            await self._runtime.network.make_private(self.id)
            self._write_files(network.ips)

    async def _detach(self) -> None:
        """Release the pod's network. A failure is logged, and the runtime tries again when it next starts."""
        netns = self._state / NETNS
        try:
            await self._runtime.network.detach(self.id, netns if netns.exists() else None)
        except NetworkError as err:
            log.warning("cannot release the network of a build", extra={"sandbox": self.id[:13], "cause": str(err)})

    async def _start(
        self, name: str, config: cri.ContainerConfig, attach: Sequence[str], fds: Sequence[int]
    ) -> asyncio.Future[int]:
        """Start a process in the container's root, and return a future for its exit code. Raises RunError."""
        assert self._supervisor is not None
        cgroup = self._cgroups[name]
        limits = replace(spec.limits_of(_NO_LIMITS), devices=spec.DEVICE_RULES)
        document = self._spec(name, config)
        if self._command.network != "none":
            await self._runtime.shared_proxy.add_to(document, self._state, self._command.network == "host")
        document["cgroup"] = spec.cgroup_spec(self._runtime.cgroups.create(cgroup, limits))
        document["process"]["apparmor"] = await self._runtime.apparmor.default()
        if self._runtime.emulates_ids:
            await in_thread(emulation.add_to, document, self._runtime.state, layer_format().has_real_owners)
        write_spec(self.home, document)
        exited = self._exits[name] = asyncio.get_running_loop().create_future()
        try:
            await self._supervisor.request("start", fds, container=name, directory=str(self.home), attach=[*attach])
            return exited
        except PodError as err:
            self._exits.pop(name, None)
            error = {key: getattr(err, key, "") for key in ("step", "errno", "path", "text")}
            raise RunError(lifecycle.start_error_text(error) if error["step"] else str(err)) from err

    def _on_event(self, event: dict[str, Any]) -> None:
        if event["event"] != "exited":
            return
        exited = self._exits.pop(event["container"], None)
        if exited is not None and not exited.done():  # canceling the build cancels the future
            exited.set_result(int(event["status"]["exit_code"]))

    def _on_supervisor_exit(self) -> None:
        for exited in self._exits.values():
            if not exited.done():
                exited.set_exception(RunError("the supervisor of the command died"))
        self._exits.clear()

    def _write_files(self, ips: Sequence[str]) -> None:
        hosts = list(self._command.hosts)
        if self._command.network != "none":
            host = host_access.host_address(
                isolation().node_address(self._state / NETNS, ips[0]) if ips else "127.0.0.1"
            )
            names = [name for name in host_access.HOST_NAMES if host and name not in dict(hosts)]
            hosts += [(name, host_access.lima_host_address(name) or host) for name in names]
        extra_hosts = "".join(f"{address}\t{name}\n" for name, address in hosts)
        self._network_files = {
            "hosts": (files.hosts(ips, _HOSTNAME) + extra_hosts).encode(),
            "resolv.conf": files.node_resolv_conf(self._command.network == "host").encode(),
        }
        for name, content in self._network_files.items():
            (self._shared / name).write_bytes(content)

    def changed_network_files(self) -> list[str]:
        """List the mounted network files, such as /etc/hosts, that the command has modified."""
        changed = []
        for name, content in self._network_files.items():
            with (self._shared / name).open("rb") as file:
                if file.read(len(content) + 1) != content:
                    changed.append(f"/etc/{name}")
        return changed

    def _pod(self) -> dict[str, Any]:
        return {
            "id": self.id,
            "state": str(self._state),
            "network": "node" if self._command.network == "host" else "pod",
            "loopback": self._command.network == "none",
            "ipc": "pod",
            "pid": "container",
            "hostname": "" if self._command.network == "host" else _HOSTNAME,
            "sysctls": {},
            "shm_bytes": self._command.shm_bytes or SHM_BYTES,
        }

    def _config(self, argv: Sequence[str]) -> cri.ContainerConfig:
        config = cri.ContainerConfig(
            command=list(argv),
            working_dir=self._command.working_dir,
            envs=[cri.KeyValue(key=k, value=v.encode()) for k, v in self._command.environment.items()],
        )
        config.linux.security_context.seccomp.profile_type = cri.SecurityProfile.RuntimeDefault
        config.linux.security_context.namespace_options.pid = cri.CONTAINER
        return config

    def _spec(self, name: str, config: cri.ContainerConfig) -> Spec:
        """Build the container's spec from a CRI container config, and add the RUN instruction's mounts."""
        places = spec.HostPaths(
            self.home,
            self._shared,
            self._lower,
            self._runtime.cgroups.mounts(),
            "",
        )
        document = spec.build(
            name,
            config,
            cri.PodSandboxConfig(hostname=_HOSTNAME),
            ImageConfig(),
            self.user,
            places,
            os.uname().machine,
            self._runtime.available_capabilities,
        )
        if "HOSTNAME" not in self._command.environment:  # BuildKit does not set it
            document["process"]["env"].remove(f"HOSTNAME={_HOSTNAME}")
        # As in BuildKit, /etc/hostname is an ordinary file of the image.
        document["mounts"] = [row for row in document["mounts"] if row["target"] != "/etc/hostname"] + self._binds
        return document

    @cached_property
    def user(self) -> User:
        """The user of the command. Raises PodError."""
        return user_in_layers(self._lower, self._command.user)

    async def clean_up(self) -> None:
        """Remove everything that was created, however far the command got."""
        await self._runtime.shared_proxy.close(self._state)
        if self._supervisor is not None:
            try:
                await self._supervisor.request("stop")
            except PodError:
                pass  # the supervisor is dead, and so is its pod
            if self._command.network == "default":
                await self._detach()
            await self._supervisor.quit()
        unmount(self._state)
        unmount_below(self._state)
        for cgroup in self._cgroups.values():
            self._runtime.cgroups.remove(cgroup)
        parent = self._cgroups[self.id].rpartition("/")[0]
        if not self._runtime.cgroups.children(parent):
            self._runtime.cgroups.remove(parent)
        await in_thread(SharedMemory(self._state.parent).remove, self._shared / "shm")
        await in_thread(remove_tree, self._state)
        await in_thread(remove_tree, self.home)


class _Shell(Session):
    """An interactive session with the debug shell that is opened after a RUN instruction fails."""

    def __init__(self, output: int, terminal: int, exited: asyncio.Future[int]) -> None:
        super().__init__((terminal, output, None), terminal)
        self._ended = exited
        self._closed = asyncio.Event()

    async def wait(self) -> int:
        """Wait for the shell to exit, and return its exit code."""
        return await asyncio.shield(self._ended)

    def close(self) -> None:
        """Close the terminal."""
        super().close()
        self._closed.set()

    async def closed(self) -> None:
        """Wait until the session is closed."""
        await self._closed.wait()


def _script(command: RunCommand) -> list[MountSource]:
    if not command.script:
        return []
    return [MountSource(command.argv[-1], readonly=True, content=command.script.encode(), mode=0o755)]


_NO_LIMITS = cri.LinuxContainerResources()


@asynccontextmanager
async def _lines(output: Output) -> AsyncIterator[list[int]]:
    """Create two pipes for a command, and pass each line written to them to ``output``.

    Yields their write ends. When the block exits, waits until the command has closed them too.
    """
    loop = asyncio.get_running_loop()
    pipes = [os.pipe2(os.O_CLOEXEC) for _ in range(2)]
    readers = [_LineReader(read, output, is_stderr=at == 1) for at, (read, _) in enumerate(pipes)]
    ends = [write for _, write in pipes]
    try:
        for reader in readers:
            os.set_blocking(reader.fd, False)
            loop.add_reader(reader.fd, reader.read)
        yield ends
        while ends:
            os.close(ends.pop())  # the command has its own copies
        await asyncio.wait([reader.ended for reader in readers])
    finally:
        for reader in readers:
            loop.remove_reader(reader.fd)
            os.close(reader.fd)
        for end in ends:
            os.close(end)


class _LineReader:
    """Reads a pipe, and reports its content as lines of text."""

    def __init__(self, fd: int, output: Output, is_stderr: bool) -> None:
        self.fd = fd
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """A future that completes when the pipe reaches EOF."""
        self._output = output
        self._is_stderr = is_stderr
        self._rest = b""

    def read(self) -> None:
        """Read one chunk from the pipe. The event loop calls this again for more, after it has served other tasks."""
        try:
            data = os.read(self.fd, _READ_BYTES)
        except BlockingIOError:
            return
        *lines, self._rest = (self._rest + data).split(b"\n")
        if self._rest and (not data or len(self._rest) > _LINE_BYTES_MAX):  # the last line may have no newline
            lines = [*lines, self._rest]
            self._rest = b""
        for line in lines:
            self._output(line.removesuffix(b"\r").decode("utf-8", "replace"), self._is_stderr)
        if not data and not self.ended.done():
            asyncio.get_running_loop().remove_reader(self.fd)
            self.ended.set_result(None)
