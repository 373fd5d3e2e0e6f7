"""The volumes of a node that uses ptrace, where the kubelet mounts nothing."""

import os
import shutil
from pathlib import Path

import pytest

from knarr.containers import shared_memory
from knarr.containers.emulated_mounts import TMPFS_XATTR, emulated_mounts_in, pinned_path
from knarr.control.kubelet import main
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.storage import emulated_mounts
from knarr.control.kubelet.storage.emulated_mounts import EmulatedMounts
from knarr.control.kubelet.storage.node_mounts import KernelMounts
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.ctl.local.host.cleanup import unmount_volumes
from knarr.ctl.local.state.layout import Layout
from knarr.linux import layer_formats, owner_records
from knarr.protos.k8s import core_v1_pb2 as core

VOLUMES = [
    {"name": "key", "secret": {"secretName": "s", "defaultMode": 0o040}},
    {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
    {"name": "disk", "emptyDir": {}},
    {"name": "words", "configMap": {"name": "c", "defaultMode": 0o444}},
]


class Node:
    """A kubelet's directory with one pod. Each use of ``volumes`` acts as a restarted kubelet."""

    def __init__(self, state: Path, pod: core.Pod) -> None:
        self.layout = Layout(state)
        self.pods = self.layout.kubelet / "pods"
        self.pod = pod
        main.prepare(self.layout.kubelet)

    @property
    def volumes(self) -> Volumes:
        mounts = EmulatedMounts()
        mounts.recover(self.pods)
        return Volumes(self.pods, mounts=mounts)

    def mount(self, key: bytes = b"hidden") -> dict[str, Path]:
        sources = Sources({"c": core.ConfigMap(data={"k": "v"})}, {"s": core.Secret(data={"k": key})})
        return {volume.name: self.volumes.mount(self.pod, volume, sources) for volume in self.pod.spec.volumes}

    def subpath(self, volume: Path, path: str) -> Path:
        return self.volumes.subpath(self.pod, "main", 0, str(volume), path)

    def contents(self) -> set[str]:
        return {path.read_text() for path in self.pods.rglob("*") if path.is_file()}


@pytest.fixture
def node(tmp_path, pod, monkeypatch):
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.PlainFiles())
    return Node(tmp_path, pod(volumes=VOLUMES))


def test_a_secret_is_private_on_the_host_and_has_its_mode_in_the_container(node):
    node.pod.spec.securityContext.fsGroup = 2000
    paths = node.mount()
    record = owner_records.record_of((paths["key"] / "k").resolve())
    assert (record.owner, record.mode) == ((0, 2000), 0o440)
    assert node.pods.stat().st_mode & 0o777 == 0o700 and paths["key"].is_relative_to(node.pods)
    assert not any(path.is_mount() for path in paths.values())


def test_a_restart_of_the_kubelet_changes_no_volume(node):
    paths = node.mount()
    (paths["memory"] / "file").write_text("kept")
    current = (paths["key"] / "..data").readlink()
    assert node.mount() == paths
    assert (paths["memory"] / "file").read_text() == "kept"
    assert (paths["key"] / "..data").readlink() == current
    assert os.getxattr(paths["memory"], TMPFS_XATTR) == b"0 1048576"


@pytest.mark.parametrize("event", ["exit", "reboot", "namespaces", "down"])
def test_what_would_be_in_memory_is_deleted_and_the_rest_is_kept(node, monkeypatch, event):
    paths = node.mount()
    (paths["memory"] / "file").write_text("in memory")
    (paths["disk"] / "file").write_text("on disk")
    node.subpath(paths["key"], "k")
    node.volumes.subpath(node.pod, "main", 1, str(paths["disk"]), ".")
    match event:
        case "exit":
            node.volumes.unmount("u1")
        case "reboot":
            monkeypatch.setattr(emulated_mounts, "boot_id", lambda: "another")
            EmulatedMounts().recover(node.pods)
        case "namespaces":
            KernelMounts().recover(node.pods)
        case "down":
            unmount_volumes(node.layout)
    assert node.contents() == {"on disk", "v"}
    assert not emulated_mounts_in(node.pods)


@pytest.mark.parametrize("event", ["exit", "crash", "down"])
def test_a_volume_for_dev_shm_is_in_the_hosts_shared_memory_until_its_pod_is_gone(node, monkeypatch, tmp_path, event):
    (host := tmp_path / "shm").mkdir(0o700)
    monkeypatch.setattr(shared_memory, "HOST_SHM", host)
    assert not node.mount()["memory"].is_relative_to(host)
    node.volumes.unmount("u1")
    node.pod.spec.containers[0].volumeMounts.add(name="memory", mountPath="/dev/shm/")
    shutil.rmtree(node.mount()["memory"].parent)  # as systemd does when a user logs out
    (file := node.mount()["memory"] / "file").touch()
    assert node.mount()["memory"] == file.parent and file.exists() and file.is_relative_to(host)
    assert os.getxattr(file.parent, TMPFS_XATTR) == b"0 1048576"
    match event:
        case "exit":
            node.volumes.unmount("u1")
        case "crash":
            shutil.rmtree(node.pods / "u1")
            EmulatedMounts().recover(node.pods)
        case "down":
            unmount_volumes(node.layout)
    assert not [*host.iterdir()]


def test_removing_a_pod_deletes_nothing_through_a_subpath(node, tmp_path):
    (claim := tmp_path / "claim/sub").mkdir(parents=True)
    (claim / "file").write_text("kept")
    node.mount()
    node.subpath(claim.parent, "sub")
    node.volumes.remove("u1")
    assert not [*node.pods.iterdir()] and (claim / "file").read_text() == "kept"


def test_the_subpath_of_a_secret_keeps_its_content_until_the_container_restarts(node):
    key = node.mount()["key"]
    pinned = node.subpath(key, "k")
    node.mount(b"new")
    assert (pinned.read_text(), (key / "k").read_text()) == ("hidden", "new")
    assert node.subpath(key, "k").read_text() == "new"


def test_a_pin_leads_to_a_path_without_links(node):
    disk = node.mount()["disk"]
    (disk / "real").mkdir()
    (disk / "link").symlink_to("real")
    assert pinned_path(node.subpath(disk, "link/new")) == disk.resolve() / "real/new"
    assert (disk / "real/new").stat().st_mode & 0o7777 == 0o777
    assert pinned_path(disk / "link") is None


@pytest.mark.parametrize("target", ["..", "/", "../words"])
def test_a_link_out_of_the_volume_is_refused(node, target):
    disk = node.mount()["disk"]
    (disk / "link").symlink_to(target)
    with pytest.raises(ConfigError, match="leads out of the volume"):
        node.subpath(disk, "link")


def test_a_config_map_is_rewritten_when_owners_are_no_longer_emulated(node, monkeypatch):
    file = node.mount()["words"] / "k"
    assert file.stat().st_mode & 0o777 == 0o600
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.LayerFormat())
    Volumes(node.pods).mount(node.pod, node.pod.spec.volumes[3], Sources({"c": core.ConfigMap(data={"k": "v"})}))
    assert file.stat().st_mode & 0o777 == 0o444


@pytest.mark.parametrize(
    ("source", "propagation", "feature"),
    [
        ({"csi": {"driver": "d"}}, "None", "a volume of a CSI driver"),
        ({"nfs": {"server": "s", "path": "/"}}, "None", "an NFS volume"),
        ({"persistentVolumeClaim": {"claimName": "shared"}}, "None", "an NFS volume"),
        ({"hostPath": {"path": "/disk", "type": "BlockDevice"}}, "None", "a block device"),
        ({"emptyDir": {"medium": "HugePages-2Mi"}}, "None", "an emptyDir in huge pages"),
        ({"emptyDir": {}}, "Bidirectional", "mountPropagation Bidirectional"),
        ({"emptyDir": {}}, "HostToContainer", "mountPropagation HostToContainer"),
    ],
)
def test_a_volume_that_needs_a_real_mount_is_refused(node, pod, source, propagation, feature):
    mounts = [{"name": "v", "mountPath": "/v", "mountPropagation": propagation}]
    web = pod({"name": "main", "image": "i", "volumeMounts": mounts}, volumes=[{"name": "v", **source}])
    shared = core.PersistentVolume(spec={"persistentVolumeSource": {"nfs": {"server": "s", "path": "/"}}})
    sources = Sources(claimed={"shared": shared})
    Volumes(node.pods).check_mounts(web, web.spec.volumes[0], sources)
    with pytest.raises(ConfigError, match=f"{feature} needs namespaces, but .* ptrace"):
        node.volumes.check_mounts(web, web.spec.volumes[0], sources)
