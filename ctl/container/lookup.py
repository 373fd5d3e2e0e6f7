"""Finds a node's containers, and locks them against other commands."""

import contextlib
import fcntl
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ctl.container import marks
from ctl.container import spec as specs
from ctl.container.containers import Attempt, Container, choose
from ctl.container.errors import DaemonError
from ctl.container.spec import ID_LABEL, SPEC_ANNOTATION
from knarr.files import replace_file

if TYPE_CHECKING:
    from ctl.local.state.layout import Layout
    from protos.cri.runtime_pb2_grpc import RuntimeServiceStub
    from protos.knarr.images_pb2_grpc import ImagesStub

LOCK, CHANGING = "attached", "changing"


class Lookup:
    """A node's runtime, and the logs and volumes of its containers, which are in the state directory."""

    def __init__(self, endpoint: str, cri: "RuntimeServiceStub", images: "ImagesStub", layout: "Layout") -> None:
        self.endpoint, self.cri, self.images = endpoint, cri, images
        self._folder, self.volumes = layout.containers, layout.volumes
        self._changed: set[str] = set()  # containers that this process has locked

    async def containers(self) -> list[Container]:
        """All containers, newest first."""
        from protos.cri import runtime_pb2 as pb

        sandboxes = (await self.cri.ListPodSandbox(pb.ListPodSandboxRequest())).items
        ours = [sandbox for sandbox in sandboxes if specs.is_ours(sandbox)]
        inside = (await self.cri.ListContainers(pb.ListContainersRequest())).containers if ours else []
        by_sandbox = {container.pod_sandbox_id: container for container in inside}
        grouped: dict[str, list[Attempt]] = {}
        for sandbox in ours:
            grouped.setdefault(sandbox.labels[ID_LABEL], []).append(Attempt(sandbox, by_sandbox.get(sandbox.id)))
        containers = [self._container(sorted(attempts, key=lambda a: -a.number)) for attempts in grouped.values()]
        return sorted(containers, key=lambda container: -container.spec.created_ns)

    def _container(self, attempts: list[Attempt]) -> Container:
        spec = specs.decode(attempts[0].sandbox.annotations[SPEC_ANNOTATION])
        folder = self.folder(spec.id)
        return Container(marks.spec_now(folder, spec), tuple(attempts), marks.read(folder))

    async def find(self, name: str) -> Container:
        """The container with this name, this id, or an id that begins so. Raises DaemonError in docker's words."""
        return choose(await self.containers(), name)

    async def status(self, container: Container) -> tuple[Any, dict[str, Any]]:
        """(ContainerStatus, the verbose info: pid, cgroup, spec) of the newest attempt."""
        from protos.cri import runtime_pb2 as pb

        request = pb.ContainerStatusRequest(container_id=container.cri_id, verbose=True)
        answer = await self.cri.ContainerStatus(request)
        return answer.status, json.loads(answer.info.get("info", "{}"))

    async def addresses(self, container: Container) -> list[str]:
        """The pod's addresses."""
        from protos.cri import runtime_pb2 as pb

        request = pb.PodSandboxStatusRequest(pod_sandbox_id=container.sandbox_id)
        network = (await self.cri.PodSandboxStatus(request)).status.network
        return [ip for ip in (network.ip, *(more.ip for more in network.additional_ips)) if ip]

    def folder(self, container_id: str) -> Path:
        """Where a container's log and its marks are."""
        return self._folder / container_id

    async def require_ours(self, flag: str) -> None:
        """Raises DaemonError when the runtime is not ours: another one would ignore what CRI has no field for."""
        from protos.cri import runtime_pb2 as pb

        name = (await self.cri.Version(pb.VersionRequest())).runtime_name
        if name != "knarr":
            raise DaemonError(f"{flag} is beyond CRI, and this runtime is {name}: only ours can do it")

    @contextlib.contextmanager
    def naming(self) -> Iterator[None]:
        """Lock the names of containers, from the check that a name is free until it is taken."""
        self._folder.parent.mkdir(parents=True, exist_ok=True)
        with _locked(self._folder.with_suffix(".lock")):
            yield

    @contextlib.contextmanager
    def changing(self, container: Container) -> Iterator[None]:
        """Lock a container, so that nobody else starts or removes it. What was known of it before may be outdated.

        A block may contain another for the same container: a start that fails removes a container made with ``--rm``.
        """
        identity = container.spec.id
        folder = self.folder(identity)
        if identity in self._changed or not folder.is_dir():
            yield
            return
        with _locked(folder / CHANGING):
            self._changed.add(identity)
            try:
                yield
            finally:
                self._changed.remove(identity)

    @contextlib.contextmanager
    def attached(self, container: Container, wait: bool = True) -> Iterator[bool]:
        """Hold the container's lock: shared, while attached to it; or, without ``wait``, exclusively. Yields False when
        that fails because somebody is attached."""
        folder = self.folder(container.spec.id)
        if not folder.is_dir():
            yield True
            return
        fd = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_SH if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield True
        except BlockingIOError:
            yield False
        finally:
            os.close(fd)

    def rename(self, container: Container, name: str) -> None:
        """Give a container another name, which has to be free."""
        replace_file(self.folder(container.spec.id) / marks.NAME, name)


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold a lock file; wait while somebody else has it."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)
