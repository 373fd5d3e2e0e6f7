"""Creates and starts containers, on top of the operations that find and end them.

CRI starts a container only once. So each start is a new attempt: a pod sandbox with one CRI container in it. The newest
attempt is the current state of the container.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ctl.container import marks
from ctl.container import spec as specs
from ctl.container.containers import Attempt, Container, code_of_failed_start
from ctl.container.errors import DaemonError
from ctl.container.hosts import gateway_of, hosts_text, node_resolv_conf
from ctl.container.restarts import NEVER, Marks
from ctl.container.spec import Spec
from ctl.container.stopping import Stopping
from ctl.container.volumes import Volumes
from ctl.trees import remove_tree
from knarr.rpc.calls import CallFailed

if TYPE_CHECKING:
    from ctl.local.state.layout import Layout
    from protos.cri.runtime_pb2_grpc import RuntimeServiceStub
    from protos.knarr.images_pb2_grpc import ImagesStub

AFTERCARE_METADATA = "knarr-aftercare"
"""The metadata with which a call names the program that our runtime calls when a container has ended
(cri_runtime/pod/extensions.py)."""


class Node(Stopping):
    """All operations on the containers of a node."""

    def __init__(self, endpoint: str, cri: "RuntimeServiceStub", images: "ImagesStub", layout: "Layout") -> None:
        super().__init__(endpoint, cri, images, layout)
        self._aftercare = ["-m", "ctl.container.aftercare", endpoint, str(layout.state_dir.absolute())]

    async def create(self, spec: Spec, attempt: int = 0) -> Container:
        """Make an attempt, without starting it. Raises the runtime's error, after removing what was made."""
        from protos.cri import runtime_pb2 as pb

        joined = await self._joined(spec)
        folder = self.folder(spec.id)
        folder.mkdir(parents=True, exist_ok=True)
        config = specs.sandbox_config(spec, attempt, str(folder), joined, node_resolv_conf(spec))
        try:
            request = pb.RunPodSandboxRequest(config=config)
            called = [(AFTERCARE_METADATA, json.dumps(self._aftercare))]
            try:
                sandbox = (await self.cri.RunPodSandbox(request, metadata=called)).pod_sandbox_id
            except CallFailed as err:
                raise await self._with_holder(err) from err
            try:
                await self._create_in(sandbox, spec, attempt, config)
            except BaseException:
                await self._remove_sandbox(sandbox)
                raise
        except BaseException:
            if attempt == 0:
                remove_tree(folder)
                await self._remove_nameless_volumes(spec)
            raise
        return await self.find(spec.id)

    async def _with_holder(self, err: CallFailed) -> Exception:
        """An error that names a pod sandbox, with the name of its container if it is one of ours."""
        holder = re.search(r"host port (\S+) belongs to sandbox (\w+)", err.details)
        for container in await self.containers() if holder else ():
            if holder and container.sandbox_id.startswith(holder[2]):
                return DaemonError(
                    f'Bind for {holder[1]} failed: port is already allocated, to container "{container.spec.name}"'
                )
        return err

    async def _create_in(self, sandbox: str, spec: Spec, attempt: int, sandbox_config: Any) -> None:
        from protos.cri import runtime_pb2 as pb

        hosts = await self._hosts_file(sandbox, spec) if spec.hosts else ""
        empty = self._make_sources(spec)
        config = specs.container_config(spec, attempt, self._tmpfs_places(spec), hosts)
        for place in self._tmpfs_places(spec).values():
            Path(place).mkdir(parents=True, exist_ok=True)
        request = pb.CreateContainerRequest(pod_sandbox_id=sandbox, config=config, sandbox_config=sandbox_config)
        container_id = (await self.cri.CreateContainer(request)).container_id
        if empty and attempt == 0:  # later it is empty because the container has emptied it
            await self._fill(container_id, empty)

    def _make_sources(self, spec: Spec) -> list[specs.Mount]:
        """Make missing directories and volumes, as docker does; the volumes that are empty and may be filled."""
        volumes = Volumes(self.volumes)
        for mount in spec.mounts:
            if mount.kind == "volume":
                volumes.create(mount.name, mount.labels)
            elif mount.kind == "bind" and not Path(mount.source).exists():
                Path(mount.source).mkdir(parents=True)
        return [m for m in spec.mounts if m.kind == "volume" and not m.nocopy and not os.listdir(m.source)]  # noqa: PTH208

    async def _joined(self, spec: Spec) -> str:
        """The pod sandbox whose network a container shares; empty if it shares none. Raises DaemonError."""
        if not spec.joined:
            return ""
        other = await self.find(spec.joined)
        if not other.is_running:
            raise DaemonError(f"cannot join network of a non running container: {other.spec.id}")
        return other.sandbox_id

    async def _hosts_file(self, sandbox: str, spec: Spec) -> str:
        """Write an /etc/hosts that has more lines than the runtime's; its path."""
        from protos.cri import runtime_pb2 as pb

        network = (await self.cri.PodSandboxStatus(pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox))).status.network
        own = Path("/etc/hosts").read_text() if spec.is_host_network else ""
        hostname = spec.hostname or spec.id[:12]
        path = self.folder(spec.id) / "hosts"
        path.write_text(hosts_text(own, network.ip, hostname, spec.hosts, gateway_of(network.ip)))
        return str(path)

    async def _fill(self, cri_id: str, volumes: list[specs.Mount]) -> None:
        """Copy into new volumes what the image has at their targets, as docker does. Raises OSError."""
        from ctl.container.roots import mounted
        from ctl.container.tree import fill
        from protos.cri import runtime_pb2 as pb

        request = pb.ContainerStatusRequest(container_id=cri_id, verbose=True)
        info = json.loads((await self.cri.ContainerStatus(request)).info.get("info", "{}"))
        if not info.get("spec", {}).get("upper"):
            return  # another runtime, which does not say where its layers are
        with mounted(info["spec"]) as root:
            for volume in volumes:
                fill(root, volume.target, volume.source)

    def _tmpfs_places(self, spec: Spec) -> dict[str, str]:
        targets = [mount.target for mount in spec.mounted if mount.kind == "tmpfs"]
        return {target: str(self.folder(spec.id) / f"tmpfs-{index}") for index, target in enumerate(targets)}

    async def start(
        self, container: Container, restarted: Marks | None = None, metadata: Sequence[tuple[str, str]] = ()
    ) -> None:
        """Start the newest attempt, which has to be CREATED. ``restarted`` are the marks of an automatic restart; None
        when the user starts it. ``metadata`` goes to the runtime. Raises DaemonError, with docker's exit code for a
        program that cannot run."""
        from protos.cri import runtime_pb2 as pb

        folder = self.folder(container.spec.id)
        marks.begin(folder, restarted or Marks())
        with self._tmpfs_mounted(container.spec):
            try:
                await self.cri.StartContainer(
                    pb.StartContainerRequest(container_id=container.cri_id), metadata=metadata
                )
            except CallFailed as err:
                if restarted is None:
                    marks.stop(folder, NEVER)
                await self.release(container)
                raise DaemonError(err.details, code_of_failed_start(err.details)) from err

    @contextlib.contextmanager
    def _tmpfs_mounted(self, spec: Spec) -> Iterator[None]:
        """Mount the container's tmpfs on the host while it starts. The container bind-mounts them, and so keeps them
        when they are unmounted here."""
        from knarr.linux.constants import MNT_DETACH, MS_NODEV, MS_NOEXEC, MS_NOSUID
        from knarr.linux.mount import mount, umount2

        places = self._tmpfs_places(spec)
        options = {m.target: tmpfs_data(m.options) for m in spec.mounted if m.kind == "tmpfs"}
        mounted: list[str] = []
        try:
            for target, place in places.items():
                flags, data = options[target]
                mount("tmpfs", place, "tmpfs", MS_NOSUID | MS_NODEV | (0 if "exec" in flags else MS_NOEXEC), data)
                mounted.append(place)
            yield
        finally:
            for place in mounted:
                umount2(place, MNT_DETACH)

    async def next_attempt(self, container: Container) -> Container:
        """Give a container that does not run an attempt that can be started, with the writable layer of the one before.

        The layer moves by one rename of a directory, so it always belongs to one of the two. After a crash in between,
        the next start completes the move.
        """
        from protos.cri import runtime_pb2 as pb

        if container.now.container is None:  # a crash between pod and container
            await self._remove_sandbox(container.sandbox_id)
            rest = container.attempts[1:]
            container = replace(container, attempts=rest) if rest else await self.create(container.spec)
        if container.is_exited or not container.is_ready:
            await self.cri.StopPodSandbox(pb.StopPodSandboxRequest(pod_sandbox_id=container.sandbox_id))
            container = await self.create(container.spec, container.now.number + 1)
        for older in container.attempts[1:]:
            await self._hand_over(older, container)
            await self._remove_sandbox(older.sandbox.id)
        return container

    async def _hand_over(self, older: Attempt, container: Container) -> None:
        if older.container is None:
            return
        _, before = await self.status(replace(container, attempts=(older,)))
        _, now = await self.status(container)
        source, target = before.get("spec", {}).get("upper", ""), now.get("spec", {}).get("upper", "")
        if source and target and Path(source).is_dir():
            os.rename(source, target)  # noqa: PTH104 (over an empty directory, which is what makes it one step)


def tmpfs_data(options: str) -> tuple[list[str], str]:
    """Pure: the options of ``--tmpfs``, as (those that are handled here, those for mount(2))."""
    words = [word for word in options.split(",") if word]
    data = [
        word for word in words if word.partition("=")[0] in ("size", "mode", "uid", "gid", "nr_inodes", "nr_blocks")
    ]
    if not any(word.startswith("mode=") for word in data):
        data.append("mode=1777")
    return [word for word in words if word not in data], ",".join(data)
