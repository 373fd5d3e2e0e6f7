"""Power loss between any two writes: a daemon that starts from that disk state recovers a consistent state.

The disk is recorded before each change that a daemon makes during a pod's lifecycle. Recovery then runs on each of
these images, with the kernel as after a boot: no pod has processes, namespaces, mounts or cgroups. Unsynced writes may
be torn, so each such file is also tested truncated to half, and all of them empty or missing. CI recovers
from a sample of these states.
"""

import pickle
import random
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.cgroups import detect
from knarr.cri_runtime.network import BridgeNetwork
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.records import Records
from knarr.cri_runtime.pod.recovery import recover
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.shim_client import Zygote
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.cri_runtime.teardown import NoImages
from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

Image = dict[str, bytes | Path | None]


@dataclass
class Recording:
    """The images in order, and the image count at each acknowledgment or request."""

    base: Path
    file: Path
    sandbox: str = ""
    ending: str = ""
    created: str = ""
    marks: dict[str, int] = field(default_factory=dict)

    def mark(self, name: str) -> None:
        """Mark that an operation was acknowledged or is about to be requested."""
        self.marks[name] = self.file.stat().st_size

    def images(self) -> Iterator[tuple[int, Image]]:
        """Return each image with its offset in the file."""
        with self.file.open("rb") as file:
            while file.peek(1):
                at = file.tell()
                yield at, pickle.load(file)

    def between(self, at: int, first: str, last: str) -> bool:
        """Whether the image was taken after ``first`` was acknowledged and before ``last`` was requested."""
        return self.marks[first] <= at < self.marks[last]


@pytest.fixture
def recording(own_runtime: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Recording:
    """Run one pod's lifecycle with three containers: one exits by itself, one is only created, and one is stopped."""
    own_runtime.stop()
    shutil.copy(Path(__file__).with_name("recorder.py"), tmp_path / "sitecustomize.py")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("KNARR_RECORD", ":".join(str(own_runtime.base / top) for top in ("root", "state")))
    instance = Recording(own_runtime.base, tmp_path / "images")
    monkeypatch.setenv("KNARR_RECORD_TO", str(instance.file))
    own_runtime.start()
    sandbox = own_runtime.run_sandbox()
    instance.mark("sandbox told")
    instance.sandbox = sandbox[0]
    instance.ending = own_runtime.run(sandbox, "sh", "-c", "exit 7", name="ending")
    own_runtime.exited(instance.ending)
    instance.mark("exit told")
    instance.created = own_runtime.create(sandbox, own_runtime.container_config("sleep", "1000", name="created"))
    instance.mark("creation told")
    stopped = own_runtime.run(sandbox, name="stopped")
    request = cri.UpdateContainerResourcesRequest(container_id=stopped, linux={"cpu_shares": 512})
    own_runtime.cri.UpdateContainerResources(request)
    own_runtime.cri.StopContainer(cri.StopContainerRequest(container_id=stopped, timeout=0))
    instance.mark("removals asked")
    own_runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=instance.created))
    own_runtime.cri.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=sandbox[0]))
    own_runtime.cri.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=sandbox[0]))
    instance.mark("removals told")
    own_runtime.remove(own_runtime.run_sandbox()[0])  # so that there are images after that
    return instance


def is_synced(path: str, content: bytes) -> bool:
    """Only records and exit files are synced, before they are renamed into place."""
    return path.endswith(".json") and (
        "/records/" in path or (path.endswith("/status.json") and b'"exited"' in content)
    )


def variants(image: Image, before: Image) -> Iterator[tuple[str, Image]]:
    """The image and the other states that the disk may have at that moment."""
    yield "as written", image
    unsynced = [path for path, content in image.items() if isinstance(content, bytes) and not is_synced(path, content)]
    if unsynced:
        yield "all torn", {**image, **dict.fromkeys(unsynced, b"")}
        yield "all missing", {path: content for path, content in image.items() if path not in unsynced}
    for path in unsynced:
        content = image[path]
        if content == before.get(path) or not content or "/pods/" in path:  # those are not read after a restart
            continue
        assert isinstance(content, bytes)
        yield f"half of {path}", {**image, path: content[: len(content) // 2]}


def write_image(image: Image, base: Path, place: Path) -> None:
    """Put the image on disk below ``place``."""
    for name, content in sorted(image.items()):
        path = place / Path(name).relative_to(base)
        path.parent.mkdir(parents=True, exist_ok=True)
        if content is None:
            path.mkdir(exist_ok=True)
        elif isinstance(content, Path):
            path.symlink_to(content)
        else:
            path.write_bytes(content)


async def recover_state(place: Path, network: BridgeNetwork) -> tuple[RuntimeState, Sandboxes]:
    """Return the state of a daemon that starts from this directory, at the time it begins to serve."""
    await network.setup()
    runtime_state = RuntimeState(
        place / "root", place / "state", Records(place / "root"), detect(), NoImages(), network, Zygote()
    )
    containers = Containers(runtime_state)
    sandboxes = Sandboxes(runtime_state, containers)
    await recover(runtime_state, sandboxes, containers)
    return runtime_state, sandboxes


def check_consistency(world: RuntimeState, place: Path) -> None:
    """Assert that every record is valid, everything on disk has a record, and no address is allocated."""
    assert not any(sandbox.record.ready for sandbox in world.sandboxes.values())
    assert {container.record.status.state for container in world.containers.values()} <= {"created", "exited"}
    assert {container.record.sandbox_id for container in world.containers.values()} <= world.sandboxes.keys()
    assert len(world.names) == len(world.sandboxes) + len(world.containers)
    assert listing(place / "root" / "records" / "sandboxes") == {f"{name}.json" for name in world.sandboxes}
    assert listing(place / "root" / "records" / "containers") == {f"{name}.json" for name in world.containers}
    assert listing(place / "root" / "containers") == world.containers.keys()
    assert listing(place / "state" / "pods") <= world.sandboxes.keys()
    assert listing(place / "state" / "network" / "addresses") == set()


def check_responses(recording: Recording, world: RuntimeState, at: int, variant: str) -> None:
    """Assert that every response sent before the power loss still holds."""
    if recording.between(at, "sandbox told", "removals asked"):
        assert recording.sandbox in world.sandboxes
    if recording.between(at, "exit told", "removals asked"):
        assert world.containers[recording.ending].record.status.exit_code == 7
    if recording.between(at, "creation told", "removals asked") and variant == "as written":
        assert world.containers[recording.created].record.status.state == "created"
    if at >= recording.marks["removals told"]:
        assert recording.sandbox not in world.sandboxes and recording.ending not in world.containers


def listing(directory: Path) -> set[str]:
    return {path.name for path in directory.iterdir()} if directory.exists() else set()


async def try_image(place: Path, network: BridgeNetwork, recording: Recording, at: int, variant: str) -> None:
    runtime_state, sandboxes = await recover_state(place, network)
    try:
        check_consistency(runtime_state, place)
        check_responses(recording, runtime_state, at, variant)
        for name in list(runtime_state.sandboxes):
            await sandboxes.remove(name)
        assert not runtime_state.sandboxes and not runtime_state.containers and not runtime_state.names
        for rest in ("root/records/sandboxes", "root/records/containers", "root/containers", "state/pods"):
            assert listing(place / rest) == set(), rest
    finally:
        runtime_state.records.close()


async def try_all(recording: Recording, tag: str, pod_cidr: str, tmp_path: Path, share: float) -> int:
    tried = 0
    before = {}
    dice = random.Random(1)
    for at, image in recording.images():
        for variant, content in variants(image, before):
            if dice.random() >= share:
                continue
            directory = tmp_path / str(tried)
            write_image(content, recording.base, directory)
            network = BridgeNetwork(bridge=tag, pod_cidr=pod_cidr, state_dir=directory / "state" / "network")
            try:
                await try_image(directory, network, recording, at, variant)
            except BaseException as err:
                err.add_note(f"image {tried}, {variant}: {sorted(str(name) for name in content)}")
                raise
            finally:
                await network.aclose()
            shutil.rmtree(directory)
            tried += 1
        before = image
    return tried


@pytest.fixture
def memory() -> Iterator[Path]:
    """A directory where syncing is free: the images are under test, not the disk."""
    directory = Path("/dev/shm") if Path("/dev/shm").is_dir() else None
    with tempfile.TemporaryDirectory(prefix="kc-", dir=directory) as path:
        yield Path(path)


@pytest.mark.timeout(300)  # hundreds of recoveries
@pytest.mark.parametrize("share", [0.15, pytest.param(1.0, marks=pytest.mark.long)])
async def test_recovery_from_every_point_in_a_pods_lifecycle(
    own_runtime: Any, recording: Recording, memory: Path, share: float
) -> None:
    tag = own_runtime.tag[:-1] + "p"
    pod_cidr = f"10.249.{own_runtime.number.value}.0/24"
    network = BridgeNetwork(bridge=tag, pod_cidr=pod_cidr, state_dir=memory / "last")
    try:
        tried = await try_all(recording, tag, pod_cidr, memory, share)
    finally:
        await network.setup()
        await network.teardown()
        await network.aclose()
    print(tried, "images")
    assert tried > 100 * share
    _check_daemon_starts(own_runtime, recording)


def _check_daemon_starts(own_runtime: Any, recording: Recording) -> None:
    """Start a real daemon on a torn image from the middle of the pod's lifecycle."""
    middle = [image for at, image in recording.images() if recording.between(at, "creation told", "removals asked")]
    own_runtime.stop()
    write_image(dict(variants(middle[-1], {}))["all torn"], recording.base, own_runtime.base)
    own_runtime.start()
    (pod,) = own_runtime.cri.ListPodSandbox(cri.ListPodSandboxRequest()).items
    assert (pod.id, pod.state) == (recording.sandbox, cri.SANDBOX_NOTREADY)
    assert own_runtime.status(recording.ending).exit_code == 7
    request = cri.ContainerStatusRequest(container_id=recording.ending, verbose=True)
    assert own_runtime.cri.ContainerStatus(request).info["info"]
    own_runtime.remove(pod.id)
    config = own_runtime.sandbox_config()
    config.metadata.CopyFrom(pod.metadata)  # the name is free
    own_runtime.run(own_runtime.run_sandbox(config))
