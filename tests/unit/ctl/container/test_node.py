"""The fate of containers and their volumes when something goes wrong. The runtime is a small imitation."""

import fcntl
import itertools
from pathlib import Path
from typing import Any

import pytest

from ctl.container import flags, run, session
from ctl.container.create import completed
from ctl.container.errors import DaemonError
from ctl.container.lifecycle import start_again
from ctl.container.node import Node
from ctl.container.spec import Mount, Spec
from ctl.local.state.layout import Layout
from knarr.rpc.calls import CallFailed
from protos.cri import runtime_pb2 as pb


class Runtime:
    """CRI's states of pods and containers. ``failing``: the method that fails."""

    def __init__(self) -> None:
        self.pods: dict[str, Any] = {}
        self.inside: dict[str, Any] = {}
        self.failing = ""
        self._numbers = itertools.count()

    def _fail(self, method: str) -> None:
        if self.failing == method:
            raise CallFailed("UNKNOWN", "no such program")

    async def ListPodSandbox(self, _: Any) -> Any:
        return pb.ListPodSandboxResponse(items=self.pods.values())

    async def ListContainers(self, _: Any) -> Any:
        return pb.ListContainersResponse(containers=self.inside.values())

    async def RunPodSandbox(self, request: Any, metadata: Any) -> Any:
        config, name = request.config, f"pod-{next(self._numbers)}"
        self.pods[name] = pb.PodSandbox(
            id=name, metadata=config.metadata, labels=config.labels, annotations=config.annotations
        )
        return pb.RunPodSandboxResponse(pod_sandbox_id=name)

    async def CreateContainer(self, request: Any) -> Any:
        self._fail("CreateContainer")
        name = f"container-{next(self._numbers)}"
        self.inside[name] = pb.Container(id=name, pod_sandbox_id=request.pod_sandbox_id)
        return pb.CreateContainerResponse(container_id=name)

    async def ContainerStatus(self, _: Any) -> Any:
        return pb.ContainerStatusResponse()

    async def StartContainer(self, request: Any, metadata: Any) -> Any:
        container = self.inside[request.container_id]
        assert container.state == pb.CONTAINER_CREATED
        container.state = pb.CONTAINER_EXITED if self.failing == "StartContainer" else pb.CONTAINER_RUNNING
        self._fail("StartContainer")

    async def StopContainer(self, request: Any) -> None:
        self.inside[request.container_id].state = pb.CONTAINER_EXITED

    async def StopPodSandbox(self, request: Any) -> None:
        self.pods[request.pod_sandbox_id].state = pb.SANDBOX_NOTREADY
        for container in self.inside.values():
            if container.pod_sandbox_id == request.pod_sandbox_id:
                container.state = pb.CONTAINER_EXITED

    async def RemovePodSandbox(self, request: Any) -> None:
        del self.pods[request.pod_sandbox_id]
        self.inside = {k: v for k, v in self.inside.items() if v.pod_sandbox_id != request.pod_sandbox_id}


@pytest.fixture
def runtime() -> Runtime:
    return Runtime()


@pytest.fixture
def node(runtime: Runtime, tmp_path: Path) -> Node:
    images: Any = None
    return Node("unix:///nowhere", runtime, images, Layout(tmp_path))  # type: ignore[arg-type]


@pytest.mark.timeout(20)
async def test_a_container_that_cannot_be_started_is_removed_if_that_was_asked(node: Node, runtime: Runtime) -> None:
    created = await node.create(Spec(id="1" * 64, name="a", command=["x"], auto_remove=True))
    runtime.failing = "StartContainer"
    with pytest.raises(DaemonError, match="no such program"):
        await start_again(node, created)
    assert await node.containers() == [] and not node.folder(created.spec.id).exists()


async def test_a_start_makes_directories_that_are_gone_since_the_last(node: Node, tmp_path: Path) -> None:
    source = tmp_path / "run/made"
    created = await node.create(Spec(id="1" * 64, name="a", command=["x"], mounts=[Mount("bind", "/a", str(source))]))
    await start_again(node, created)
    await node.stop(await node.find("a"), 0)
    source.rmdir()  # as a reboot does
    await start_again(node, await node.find("a"))
    assert source.is_dir() and (await node.find("a")).is_running


async def test_a_start_goes_on_where_another_was_killed(node: Node, runtime: Runtime) -> None:
    created = await node.create(Spec(id="1" * 64, name="a", command=["x"]))
    await start_again(node, created)
    await node.stop(await node.find("a"), 0)
    pod = await node.next_attempt(await node.find("a"))
    runtime.inside = {k: v for k, v in runtime.inside.items() if k != pod.cri_id}
    runtime.pods["old"] = pb.PodSandbox()
    runtime.pods["old"].CopyFrom(created.now.sandbox)
    runtime.pods["old"].id, runtime.pods["old"].state = "old", pb.SANDBOX_NOTREADY
    runtime.inside["old"] = pb.Container(id="old", pod_sandbox_id="old", state=pb.CONTAINER_EXITED)
    await start_again(node, await node.find("a"))
    assert (await node.find("a")).is_running and len(runtime.pods) == 1


@pytest.mark.parametrize("fails", [True, False])
async def test_an_anonymous_volume_is_kept_by_a_container_that_got_it_by_name(
    node: Node, runtime: Runtime, fails: bool
) -> None:
    (data := node.volumes / ("ab" * 32) / "_data").mkdir(parents=True)
    (data / "file").write_text("precious")
    given = flags.parse_volume(f"{'ab' * 32}:/data", node.volumes)
    spec = Spec(id="1" * 64, name="a", command=["x"], mounts=[given])
    spec = completed(spec, "", {"Volumes": {"/own": {}}}, False, node.volumes)
    runtime.failing = "CreateContainer" if fails else ""
    if fails:
        with pytest.raises(CallFailed):
            await node.create(spec)
    else:
        await node.remove(await node.create(spec), with_volumes=True)
    assert [path.name for path in node.volumes.iterdir()] == ["ab" * 32] and (data / "file").read_text() == "precious"


async def test_start_attached_locks_a_container_until_it_runs(
    node: Node, runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_locked() -> bool:
        with (node.folder("1" * 64) / "changing").open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
            return False

    async def output_url(*_: object) -> str:
        seen.append(is_locked())
        return ""

    def foreground(*_: object) -> None:
        seen.append(is_locked())

    seen: list[bool] = []
    monkeypatch.setattr(session, "output_url", output_url)
    monkeypatch.setattr(session, "foreground", foreground)
    monkeypatch.setattr("asyncio.run", lambda _: 0)
    await node.create(Spec(id="1" * 64, name="a", command=["x"]))
    await run._start_one_joined(node, "a", False, b"")
    assert seen == [True, False]
