"""``ctl backup restore``: the files that it accepts, its errors for all others, and what it leaves if it is killed."""

import io
import itertools
import json
import os
import socket
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from knarr.control.api.codec import from_envelope, from_json, to_envelope
from knarr.control.kubelet.storage.provisioner import volume_for
from knarr.ctl.admin import backup as backup_command
from knarr.ctl.local.backup import archive as backup
from knarr.ctl.local.backup.archive import FORMAT, settings_of, unpack
from knarr.ctl.local.backup.restore import populate
from knarr.ctl.local.state.addresses import own_address
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.pki import ensure_pki
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.local.state.staging import staged
from knarr.protos.k8s.storage_v1_pb2 import StorageClass
from knarr.raftstore import snapshot
from knarr.raftstore.config import Config
from knarr.raftstore.errors import StorageError

METADATA = {
    "format": FORMAT,
    "version": "1.0",
    "made": "today",
    "settings": {"node_name": "a", "network": 3, "rest": True},
}


PARTS = ("pki/ca.crt", "pki/ca.key", "store")


def archive(path: Path, metadata: Any, name: str = "backup.json", parts: Sequence[str] = PARTS) -> Path:
    with tarfile.open(path, "w") as target:
        for member, content in ((name, json.dumps(metadata).encode()), *((part, b"") for part in parts)):
            entry = tarfile.TarInfo(member)
            entry.size = len(content)
            target.addfile(entry, io.BytesIO(content))
    return path


def test_a_restored_cluster_keeps_its_networks_and_the_addresses_of_its_nodes(tmp_path: Path) -> None:
    (tmp_path / "scratch").mkdir()
    settings = settings_of(unpack(archive(tmp_path / "b", METADATA), tmp_path / "scratch"), "192.0.2.9", 300)
    assert (settings.node_name, settings.network, settings.node_ip) == ("a", 3, "192.0.2.9")
    assert settings.members == "a=https://192.0.2.9:2680" and settings.is_founding_host
    assert nodes(settings)[0].pod_cidr == ""


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda path: None, "there is no file"),
        (lambda path: path.write_text("hello"), "is not a backup, or is damaged"),
        (lambda path: archive(path, METADATA, "other.json"), "is not a backup"),
        (lambda path: archive(path, {"format": "x"}), "is not a backup, or is damaged"),
        (lambda path: archive(path, {**METADATA, "format": FORMAT + 1}), "was created by knarr 1.0, which is newer"),
        (lambda path: archive(path, METADATA, "../outside"), "is not a backup, or is damaged"),
        (lambda path: archive(path, METADATA, parts=PARTS[1:]), "is a damaged backup, without pki/ca.crt"),
        (lambda path: os.truncate(archive(path, METADATA), 900), "is not a backup, or is damaged"),
        (lambda path: path.mkdir(), "cannot read .*: Is a directory"),
    ],
)
def test_a_file_that_is_not_a_backup_is_rejected(tmp_path: Path, make: Any, why: str) -> None:
    (tmp_path / "scratch").mkdir()
    make(tmp_path / "b")
    with pytest.raises(LocalClusterError, match=why):
        unpack(tmp_path / "b", tmp_path / "scratch")
    assert not (tmp_path / "outside").exists()


@pytest.mark.parametrize(
    "kept", [{"network": 1}, {"node_name": "a", "network": "x", "rest": True}, [], {"node_name": 1, "rest": True}]
)
def test_malformed_settings_are_reported(kept: Any) -> None:
    with pytest.raises(LocalClusterError, match="the backup's settings cannot be read"):
        settings_of({"settings": kept}, "192.0.2.9", 0)


@pytest.mark.parametrize("address", ["abc", "192.0.2.9", ""])
def test_an_address_of_another_host_is_rejected(address: str) -> None:
    with pytest.raises(ValueError, match=r"is not an address of this host|does not appear"):
        own_address(address)


@pytest.mark.parametrize("kind", [tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE, tarfile.CHRTYPE, tarfile.DIRTYPE])
@pytest.mark.parametrize("name", ["pki", "pki/ca.key", "store", "other"])
def test_only_regular_files_are_unpacked(tmp_path: Path, kind: bytes, name: str) -> None:
    scratch = tmp_path / "scratch"
    outside = tmp_path / "outside"
    scratch.mkdir()
    outside.mkdir()
    with tarfile.open(archive(tmp_path / "b", METADATA), "a") as target:
        entry = tarfile.TarInfo(name)
        entry.type, entry.linkname = kind, str(outside)
        target.addfile(entry)
        target.addfile(tarfile.TarInfo(f"{name}/file"))
    if name in PARTS:
        with pytest.raises(LocalClusterError, match=f"{name} is not a regular file"):
            unpack(tmp_path / "b", scratch)
    else:
        assert unpack(tmp_path / "b", scratch) == METADATA
    assert not [*outside.iterdir()]
    assert all(path.lstat().st_mode in (0o100600, 0o40700) for path in scratch.rglob("*"))


@pytest.mark.parametrize(("owner", "name"), [(tarfile.TarFile, "extractfile"), (json, "loads"), (backup, "check")])
def test_a_bug_is_not_blamed_on_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: Any, name: str
) -> None:
    file = archive(tmp_path / "b", METADATA)
    (tmp_path / "scratch").mkdir()
    with monkeypatch.context() as patch, pytest.raises(TypeError):
        patch.setattr(owner, name, lambda: None)
        settings_of(unpack(file, tmp_path / "scratch"), "192.0.2.9", 0)


def stage_until_killed(layout: Layout, steps: int) -> bool:
    """Create a cluster in a child process that dies before its next change of a name. Returns whether it died."""
    if not (pid := os.fork()):
        counter = itertools.count()
        events = ("os.rename", "os.remove", "os.mkdir", "subprocess.Popen")
        sys.addaudithook(lambda event, _: event in events and next(counter) == steps and os._exit(9))
        code = 1
        try:
            with exclusive(layout), staged(layout) as stage:
                for name in ("pki", "store"):
                    (stage.state_dir / name).mkdir()
                    (stage.state_dir / name / "file").touch()
                stage.settings.touch()
            code = 0
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert code in (0, 9)
    return bool(code)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_killed_command_leaves_a_whole_cluster_or_none(tmp_path: Path) -> None:
    outcomes = set()
    for steps in itertools.count():
        layout = Layout(tmp_path / str(steps))
        layout.state_dir.mkdir()
        (layout.state_dir / "mine").touch()
        if not stage_until_killed(layout, steps):
            break
        with exclusive(layout):
            outcomes.add(" ".join(sorted(str(p.relative_to(layout.state_dir)) for p in layout.state_dir.rglob("*"))))
    assert outcomes == {"lock mine", "lock mine pki pki/file store store/file up.json"}


VOLUMES = {"a": "kubelet", "a-2": "nodes/a-2/kubelet", "a-3": "kubelet", "b": "kubelet"}
"""The kubelet's directory of each node. a-3 and b are other hosts."""


@pytest.fixture
def backup_file(tmp_path: Path) -> Path:
    """A backup of the cluster in /old, with a volume on each node."""
    pairs = []
    for node, directory in VOLUMES.items():
        spec = {"resources": {"requests": {"storage": "1Gi"}}}
        claim = from_json(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"uid": node}, "spec": spec}
        )
        volume = volume_for(claim, StorageClass(), node, Path("/old", directory, "claims"))
        pairs.append((f"/registry/persistentvolumes/pvc-{node}".encode(), to_envelope(volume)))
    cluster = LocalCluster(Layout(tmp_path / "old"), Settings("a", "127.0.0.1", nodes=2))
    ensure_pki(cluster.layout.pki, cluster.settings)
    snapshot.write(tmp_path / "store", cluster.layout.state_dir, pairs)
    backup.pack(tmp_path / "b.tar", cluster, tmp_path / "store")
    return tmp_path / "b.tar"


def ctl(state_dir: Path, *words: str, prelude: str = "") -> subprocess.CompletedProcess[str]:
    program = f"import os, sys\n{prelude}\nfrom knarr.ctl.main import main\nmain()"
    argv = [sys.executable, "-c", program, f"--state-dir={state_dir}", *words]
    return subprocess.run(argv, capture_output=True, text=True, check=False)


@pytest.mark.root
@pytest.mark.slow
def test_a_killed_restore_is_repeated_and_has_volumes_of_its_own(backup_file: Path, tmp_path: Path) -> None:
    new = tmp_path / "new"
    restore = ("backup", "restore", str(backup_file))
    kill = f"sys.addaudithook(lambda event, a: event == 'os.rename' and str(a[1]) == '{new}/up.json' and os._exit(9))"
    assert ctl(new, *restore, prelude=kill).returncode == 9
    assert (new / "store").exists()
    assert "removed" in ctl(new, "down", "--purge").stdout and not new.exists()
    assert ctl(new, *restore, prelude=kill).returncode == 9
    assert f"{new}/kubelet/claims/pvc-a (was /old/kubelet/claims/pvc-a)" in ctl(new, *restore).stderr

    for name in ("x", "y"):
        (tmp_path / name).mkdir()
    snapshot.salvage(new / "store", tmp_path / "restored", tmp_path / "x")
    volumes = [from_envelope(pair.value) for pair in snapshot.pairs(tmp_path / "restored", tmp_path / "y")]
    assert [volume.spec.persistentVolumeSource.local.path for volume in volumes] == [
        f"{new}/kubelet/claims/pvc-a",
        f"{new}/nodes/a-2/kubelet/claims/pvc-a-2",
        "/old/kubelet/claims/pvc-a-3",
        "/old/kubelet/claims/pvc-b",
    ]

    (new / "up.json").unlink()  # the remedy for damaged settings
    assert "contains pki and store of an earlier cluster" in ctl(new, *restore).stderr
    assert (new / "pki/ca.key").exists() and (new / "store/member").exists()


@pytest.mark.slow
@pytest.mark.root
def test_a_damaged_ca_is_neither_saved_nor_replaced_by_a_restore(backup_file: Path, tmp_path: Path) -> None:
    cluster = LocalCluster(layout := Layout(tmp_path / "old"), Settings("a", "127.0.0.1"))
    write_settings(layout, cluster.settings)
    layout.config.touch()
    (layout.pki / "ca.key").write_text("damaged")
    with socket.socket() as closed:  # in place of the default port, where the developer's store may listen
        closed.bind(("127.0.0.1", 0))
        store = f"--endpoints=http://127.0.0.1:{closed.getsockname()[1]}"
        assert "is missing or damaged" in ctl(layout.state_dir, store, "backup", "create", str(backup_file)).stderr
    backup.pack(backup_file, cluster, tmp_path / "store")
    assert "missing or damaged in the backup" in ctl(tmp_path / "new", "backup", "restore", str(backup_file)).stderr
    assert not (tmp_path / "new").exists()


def test_the_restored_store_has_the_edited_objects(backup_file: Path, tmp_path: Path) -> None:
    """The edit moves volumes. Without it, the copy of a cluster would write to the original's."""
    for name in ("unpacked", "new", "x", "y"):
        (tmp_path / name).mkdir()
    settings = settings_of(unpack(backup_file, tmp_path / "unpacked"), "127.0.0.1", 0)
    populate(LocalCluster(Layout(tmp_path / "new"), settings), tmp_path / "unpacked", lambda key, _: (key, b"edited"))
    snapshot.salvage(tmp_path / "new/store", tmp_path / "restored", tmp_path / "x")
    assert {pair.value for pair in snapshot.pairs(tmp_path / "restored", tmp_path / "y")} == {b"edited"}


def test_a_snapshot_is_not_restored_over_a_store(backup_file: Path, tmp_path: Path) -> None:
    member = Config(tmp_path / "member")
    snapshot.restore(tmp_path / "store", member)
    before = {path: path.read_bytes() for path in member.data_dir.rglob("*") if path.is_file()}
    with pytest.raises(StorageError, match="is not empty"):
        snapshot.restore(tmp_path / "store", member)
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.parametrize(
    ("etcd", "is_stopped", "expected"),
    [("", False, "save_to"), ("", True, "_copy_store"), ("http://etcd", True, "_save_objects")],
)
def test_the_stores_files_are_copied_only_while_it_is_stopped(tmp_path, monkeypatch, etcd, is_stopped, expected):
    steps = {"save_to": AsyncMock(), "_copy_store": MagicMock(), "_save_objects": MagicMock(), "pack": MagicMock()}
    for name, step in steps.items():
        monkeypatch.setattr(backup_command, name, step)
    backup_command._write_archive(MagicMock(), MagicMock(store=etcd), tmp_path / "a.tar", tmp_path, is_stopped)
    assert [name for name, step in steps.items() if step.called] == [expected, "pack"]
