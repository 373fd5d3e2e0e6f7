"""When a pod's volumes are set up and updated, and what a failure of one means for the others."""

import asyncio
import stat
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.memory_client import MemoryClient
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.decisions.env import Sources
from knarr.control.kubelet.pod_volumes import MountError, PodVolumes, affects_volumes
from knarr.control.kubelet.shared_state import PodState
from knarr.control.kubelet.storage.atomic_writer import Ownership, write_files
from knarr.control.kubelet.storage.projection import File, nested_mount_points
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.linux import procfs
from knarr.protos.k8s import core_v1_pb2 as core

MOUNT_TMPFS = "knarr.control.kubelet.storage.node_mounts.mount_tmpfs"
NOTE = {"path": "note", "fieldRef": {"fieldPath": "metadata.annotations['note']"}}


def mounting(**paths):
    return {"name": "main", "volumeMounts": [{"name": name, "mountPath": path} for name, path in paths.items()]}


def config_map(name, text):
    return core.ConfigMap(metadata={"name": name, "namespace": "default"}, data={"key": text})


def from_config_maps(*names):
    return [{"name": name, "configMap": {"name": name}} for name in names]


@pytest.fixture
def node(tmp_path):
    """``node.start(pod)`` returns the pod's volumes as a kubelet that has just started sees them."""
    client = MemoryClient()
    volumes = Volumes(tmp_path / "pods")
    events = []
    recorder = SimpleNamespace(warning=lambda pod, reason, message, path: events.append((reason, message)))
    services = SimpleNamespace(
        client=client, volumes=volumes, recorder=recorder, mounter=None, node=Node("node"), allocatable={}
    )

    def start(pod, runtime=None):
        subject = PodState(services, "u1")
        subject.accept(pod)
        subject.runtime = runtime
        return PodVolumes(subject)

    yield SimpleNamespace(start=start, client=client, events=events, directory=volumes.pod_dir("u1") / "volumes")
    volumes.remove("u1")


def is_in_memory(path):
    return any(mount.target == str(path) and mount.filesystem == "tmpfs" for mount in procfs.mounts())


async def test_a_volume_that_no_container_uses_is_not_needed(node, pod):
    web = pod(mounting(used="/used"), volumes=from_config_maps("used", "unused"))
    with pytest.raises(MountError):
        await node.start(web).mount(web)
    assert node.events == [("FailedMount", 'MountVolume.SetUp failed for volume "used" : configmap "used" not found')]
    await node.client.create(config_map("used", "1"))
    await node.start(web).mount(web)
    assert [path.name for path in node.directory.iterdir()] == ["used"]


async def test_a_deleted_config_map_keeps_its_files_and_does_not_stop_other_updates(node, pod):
    web = pod(mounting(a="/a", b="/b"), volumes=from_config_maps("a", "b"))
    for name in "ab":
        await node.client.create(config_map(name, "old"))
    volumes = node.start(web)
    await volumes.mount(web)
    await node.client.delete(core.ConfigMap, "a", "default")
    await node.client.update(config_map("b", "new"))
    await volumes.mount(web, web.spec.containers[0], update=True)
    assert [(node.directory / name / "key").read_text() for name in "ab"] == ["old", "new"]
    assert [reason for reason, _ in node.events] == ["FailedMount"]


@pytest.mark.parametrize("is_reachable", [True, False])
@pytest.mark.root
async def test_no_files_are_written_before_all_requests_have_ended(node, pod, monkeypatch, is_reachable):
    specs = [{"name": "a", "downwardAPI": {"items": [NOTE]}}, *from_config_maps("b")]
    web = pod(mounting(a="/a", b="/b"), volumes=specs)
    await node.client.create(config_map("b", "old"))
    volumes = node.start(web)
    await volumes.mount(web)
    files = node.directory / "a/note", node.directory / "b/key"
    meanwhile = []

    async def get_slowly(*args, **kwargs):
        await asyncio.sleep(0.2)
        meanwhile.extend(file.read_text() for file in files)
        if not is_reachable:
            raise ConnectionResetError
        return config_map("b", "new")

    monkeypatch.setattr(node.client, "get", get_slowly)
    web.metadata.annotations["note"] = "new"
    await volumes.mount(web, update=True)
    assert meanwhile == ["", "old"]
    assert [file.read_text() for file in files] == ["new", "new" if is_reachable else "old"]
    assert [reason for reason, _ in node.events] == ([] if is_reachable else ["FailedMount"])


async def test_an_empty_dir_keeps_the_mode_that_a_container_gave_it(node, pod):
    web = pod(mounting(data="/data"), volumes=[{"name": "data", "emptyDir": {}}])
    await node.start(web).mount(web)
    (node.directory / "data").chmod(0o700)
    await node.start(web).mount(web)
    assert stat.S_IMODE((node.directory / "data").stat().st_mode) == 0o700


async def test_a_deleted_host_directory_is_created_again_for_a_restart(node, pod, tmp_path):
    web = pod(mounting(out="/out"), volumes=[{"name": "out", "hostPath": {"path": str(tmp_path / "out")}}])
    volumes = node.start(web)
    await volumes.mount(web)
    (tmp_path / "out").rmdir()
    await volumes.mount(web, web.spec.containers[0], update=True)
    assert (tmp_path / "out").is_dir()


async def test_nothing_is_set_up_again_after_the_pod_has_released_its_volumes(node, pod):
    web = pod(mounting(data="/data"), volumes=[{"name": "data", "emptyDir": {}}])
    volumes = node.start(web)
    await volumes.close()
    with pytest.raises(MountError):
        await volumes.mount(web)
    assert not node.directory.exists()


@pytest.mark.root
async def test_a_changed_annotation_reaches_the_volume_before_any_container_runs(node, pod):
    web = pod(mounting(info="/info"), volumes=[{"name": "info", "downwardAPI": {"items": [NOTE]}}])
    volumes = node.start(web)
    old = meta.copy_of(web)
    await volumes.mount(web)
    updating = asyncio.create_task(volumes.keep_updated())
    web.metadata.annotations["note"] = "ready"
    assert affects_volumes(old, web) and not affects_volumes(web, meta.copy_of(web))
    volumes.update_soon()
    try:
        await until_async(lambda: (node.directory / "info/note").read_text() == "ready", timeout_s=30)
    finally:
        updating.cancel()
        await volumes.close()


@pytest.mark.root
async def test_secrets_of_an_earlier_version_move_to_memory_once_no_container_has_them(node, pod, state, container):
    web = pod(mounting(tls="/tls"), volumes=[{"name": "tls", "secret": {"secretName": "tls"}}])
    await node.client.create(core.Secret(metadata={"name": "tls", "namespace": "default"}, data={"key": b"new"}))
    path = node.directory / "tls"
    path.mkdir(parents=True)
    write_files(path, [File("key", b"old", 0o644)], Ownership())
    await node.start(web, state(container("main", "exited"))).mount(web)
    assert ((path / "key").read_text(), is_in_memory(path)) == ("new", True)
    Volumes(node.directory.parents[1]).unmount("u1")
    assert not any(path.iterdir())


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        (["/app/tls", "/app/tls/deeper", "/app/a/b/", "/application", "/"], {"tls", "a/b"}),
        (["app/relative", "/app/x/../y", "/app/../etc"], {"relative", "y"}),
        (["/app/..data/x"], set()),
    ],
)
def test_mount_points_are_created_only_inside_the_outer_volume(pod, others, expected):
    web = pod(mounting(outer="/app/", **{f"v{index}": path for index, path in enumerate(others)}))
    assert set(map(Path, nested_mount_points(web, "outer"))) == set(map(Path, expected))


@pytest.mark.parametrize(
    "source",
    [
        {"secret": {"secretName": "s"}},
        {"projected": {"sources": [{"secret": {"name": "s"}}]}},
        {"projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
    ],
)
def test_credentials_are_written_only_after_a_tmpfs_is_mounted(source, pod, tmp_path, monkeypatch):
    """The mount is only recorded, so that the test needs no root."""
    module = Volumes.__module__
    contents = {}
    monkeypatch.setattr(MOUNT_TMPFS, lambda path, *_: contents.update({path: [*path.iterdir()]}))
    monkeypatch.setattr(f"{module}.files_of", lambda *_: [File("token", b"secret", 0o600)])
    web = pod(mounting(a="/a"), volumes=[{"name": "a", **source}])
    path = Volumes(tmp_path).mount(web, web.spec.volumes[0], Sources())
    assert contents == {path: []}
    assert (path / "token").read_bytes() == b"secret"


async def test_a_slow_start_does_not_bring_back_an_old_annotation(node, pod, monkeypatch):
    monkeypatch.setattr(MOUNT_TMPFS, lambda *args: None)
    before_the_pull = pod(mounting(a="/a"), volumes=[{"name": "a", "downwardAPI": {"items": [NOTE]}}])
    latest = meta.copy_of(before_the_pull)
    latest.metadata.annotations["note"] = "new"
    await node.start(latest).mount(before_the_pull, update=True)
    assert (node.directory / "a/note").read_text() == "new"
