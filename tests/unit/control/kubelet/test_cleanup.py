"""What the kubelet removes from its disk, and what it must leave there."""

from contextlib import suppress
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.memory_client import MemoryClient, fill
from support.watch_caches import make

from knarr.control.api import errors
from knarr.control.api.storage.claims import DataSourceError, clone_source
from knarr.control.kubelet import kubelet as kubelet_module
from knarr.control.kubelet.logs.paths import remove_log, remove_logs
from knarr.control.kubelet.storage import node_mounts
from knarr.control.kubelet.storage import volumes as volumes_module
from knarr.control.kubelet.storage.cloning import clone_directory
from knarr.control.kubelet.storage.provisioner import Provisioner, volume_for
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

CLAIM = make("persistentvolumeclaims", "a/data", "spec: {resources: {requests: {storage: 1Gi}}}")


def create(directory, *names):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)


def files(directory):
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if not path.is_dir())


@pytest.mark.parametrize(
    ("policy", "phase", "node", "directory", "is_removed"),
    [
        ("Delete", "Released", "n1", "", True),
        ("Retain", "Released", "n1", "", False),
        ("Recycle", "Released", "n1", "", False),
        ("Delete", "Bound", "n1", "", False),
        ("Delete", "Available", "n1", "", False),
        ("Delete", "Failed", "n1", "", False),
        ("Delete", "Released", "n2", "", False),
        ("Delete", "Released", "n1", "elsewhere", False),
    ],
)
async def test_only_a_released_volume_of_this_node_with_the_policy_delete_is_removed(
    tmp_path, policy, phase, node, directory, is_removed
):
    volume = volume_for(CLAIM, StorageClass(reclaimPolicy=policy), node, tmp_path / directory)
    volume.status.phase = phase
    create(tmp_path, "pvc-other/db", "pvc-uid-data/db")
    provisioner = Provisioner(MemoryClient(volume), None, "n1", tmp_path)
    fill(provisioner.volumes, volume)
    await provisioner._remove(volume.metadata.name)
    assert files(tmp_path) == ["pvc-other/db", *([] if is_removed else ["pvc-uid-data/db"])]
    assert bool(provisioner.client.deleted) is is_removed


def test_a_clone_cannot_read_the_volume_of_another_claim(tmp_path):
    def source_for(volume, namespace=""):
        reference = f"{{kind: PersistentVolumeClaim, name: data, namespace: '{namespace}'}}"
        clone = make("persistentvolumeclaims", "a/clone", f"spec: {{dataSourceRef: {reference}}}")
        clone.spec.resources.CopyFrom(CLAIM.spec.resources)
        source = make("persistentvolumeclaims", "a/data", "spec: {volumeName: v}")
        return clone_source(clone, lambda name: source, lambda name: volume)

    own, foreign = (volume_for(CLAIM, StorageClass(), "n1", tmp_path) for _ in range(2))
    foreign.spec.claimRef.namespace = "b"
    assert source_for(own) is own
    for arguments in ([foreign], [own, "b"]):
        with pytest.raises(DataSourceError):
            source_for(*arguments)


def test_cloning_again_does_not_overwrite_the_copy_and_follows_no_link(tmp_path):
    create(tmp_path, "source/db", "outside/secret")
    (tmp_path / "source/link").symlink_to(tmp_path / "outside")
    clone_directory(tmp_path / "source", tmp_path / "copy")
    (tmp_path / "copy/db").write_text("changed")
    clone_directory(tmp_path / "source", tmp_path / "copy")
    assert (tmp_path / "copy/db").read_text() == "changed"
    assert (tmp_path / "copy/link").is_symlink()


@pytest.mark.parametrize("obstacle", ["", "csi", "mount", "subpath"])
def test_a_pods_directory_is_kept_while_a_volume_may_be_mounted_in_it(tmp_path, monkeypatch, obstacle):
    def refuse(path):
        raise OSError("busy")

    volumes = volumes_module.Volumes(tmp_path)
    name = f"volumes/kubernetes.io~{'csi' if obstacle == 'csi' else 'nfs'}/v/db"
    for uid in ("u1", "u10"):
        create(volumes.pod_dir(uid), name)
    monkeypatch.setattr(node_mounts, "unmount", refuse)
    if obstacle == "mount":
        monkeypatch.setattr(node_mounts, "mount_points_in", lambda directory: [directory / "kubernetes.io~nfs/v"])
    if obstacle == "subpath":
        monkeypatch.setattr(node_mounts, "release_subpaths", refuse)
    volumes.remove("u1")
    assert files(volumes.pod_dir("u1")) == ([name] if obstacle else [])
    assert files(volumes.pod_dir("u10")) == [name]


def test_only_the_logs_of_the_named_container_or_pod_are_removed(tmp_path):
    others = ["a_u1_u2/c/0.log", "a_web_u10/c/0.log", "a_web_xu1/c/0.log"]
    create(tmp_path / "pods", "a_web_u1/c/1.log", "a_web_u1/c/1.log.20300101", "a_web_u1/c/11.log", *others)
    remove_log(tmp_path / "pods", str(tmp_path / "pods/a_web_u1/c/1.log"))
    assert files(tmp_path / "pods") == sorted([*others, "a_web_u1/c/11.log"])
    remove_logs([tmp_path / "pods"], "u1")
    assert files(tmp_path / "pods") == others


@pytest.fixture
async def kubelet(monkeypatch):
    """A kubelet whose pod workers only record their calls."""
    monkeypatch.setattr(kubelet_module, "Housekeeper", MagicMock())
    instance = kubelet_module.Kubelet(MagicMock(), MagicMock(), None)
    instance._worker = lambda uid: instance.workers.setdefault(uid, MagicMock())
    return instance


async def test_a_pod_of_the_runtime_is_not_an_orphan_until_the_pods_of_the_api_are_listed(kubelet):
    kubelet._sync_pod("u1")
    assert not kubelet.workers
    kubelet.pods._synced.set()
    kubelet._sync_pod("u1")
    assert [*kubelet.workers] == ["u1"]


@pytest.mark.parametrize(("uid", "is_deleted"), [("u1", False), ("u2", True), (None, True)])
async def test_a_pod_is_torn_down_only_if_it_is_deleted_or_replaced(kubelet, uid, is_deleted):
    def pod(uid):
        return make("pods", "a/web", "status: {startTime: '2030-01-01T00:00:00Z'}", uid=uid)

    worker = kubelet._worker("u1")
    kubelet.pods.add_handler(kubelet._pod_changed)
    kubelet.pods._replace({"a/web": pod("u1")})
    newer = pod(uid or "")
    newer.metadata.resourceVersion = "99"
    kubelet.pods._replace({"a/web": newer} if uid else {})
    assert worker.on_deleted.called is is_deleted


async def test_a_volume_outlasts_its_directory_and_its_successor_is_not_deleted(tmp_path):
    volume = volume_for(CLAIM, StorageClass(reclaimPolicy="Delete"), "n1", tmp_path)
    volume.status.phase = "Released"
    volume.metadata.uid = "old"
    provisioner = Provisioner(client := MemoryClient(volume), None, "n1", tmp_path)
    fill(provisioner.volumes, volume)

    async def replace(path):
        [stored] = client.objects.values()
        stored.metadata.uid = "new"

    provisioner._remove_storage = replace
    await provisioner._remove("unknown")
    with suppress(errors.Conflict):
        await provisioner._remove(volume.metadata.name)
    assert not client.deleted


async def test_a_known_pod_is_synced_before_the_pods_of_the_api_are_listed(kubelet, caplog):
    caplog.set_level("INFO")
    kubelet.workers["static"] = MagicMock()
    kubelet._sync_pod("static")
    kubelet.workers["static"].wake.assert_called_once()
    assert "removing" not in caplog.text


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_finished_worker_is_forgotten_but_its_successor_is_not(kubelet, is_replaced):
    finished = AsyncMock(uid="u1")
    kubelet.workers["u1"] = MagicMock() if is_replaced else finished
    await kubelet._run_worker(finished)
    assert bool(kubelet.workers) is is_replaced


async def test_each_pod_has_one_worker(kubelet, monkeypatch):
    monkeypatch.setattr(kubelet_module, "PodWorker", lambda services, uid: MagicMock(services=services, uid=uid))
    del kubelet._worker
    kubelet._tasks = kubelet._run_worker = MagicMock()
    worker = kubelet._worker("u1")
    assert (worker.uid, worker.services) == ("u1", kubelet.services)
    assert kubelet._worker("u1") is worker
    assert kubelet._worker("static", services := MagicMock()).services is services


async def test_leftover_and_finished_pods_take_no_room_from_others(kubelet):
    for name in ("new", "running", "finished", "refused", "leftover"):
        worker = kubelet.workers[name] = MagicMock(is_over=name == "finished", is_refused=name == "refused")
        worker.subject.pod = None if name == "leftover" else make("pods", f"a/{name}", uid=name)
    assert kubelet._others(kubelet.workers["new"].subject.pod) == [kubelet.workers["running"].subject.pod]
