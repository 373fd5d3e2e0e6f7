"""Snapshots and full backups: damage is found, the right image wins, and a killed writer leaves nothing."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, Descriptor
from knarr.cri_runtime.images.storage import catalog
from knarr.ctl.admin.backup_workloads import RunningContainer, describe_losses
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup import anonymous_volumes, capacity, full, volume_archives
from knarr.ctl.local.backup.checksums import record_files
from knarr.ctl.local.backup.images import blob_path, read_catalog
from knarr.ctl.local.backup.scratch import partial_directory, recover
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.testkit.cluster import TemporaryCluster
from knarr.ctl.testkit.images import add_snapshot_images, add_user_images
from knarr.ctl.testkit.snapshots.metadata import Snapshot, write_metadata
from knarr.ctl.testkit.snapshots.verify import verify_snapshot
from knarr.protos.k8s.core_v1_pb2 import Pod

NAME = "docker.io/library/app:1"


def build(directory: Path, year: int) -> Digest:
    """Give a state directory the image of that year, and return its ID."""

    def store(media_type: str, content: object) -> Descriptor:
        data = json.dumps(content).encode()
        path = directory / blob_path(digest := Digest(f"sha256:{hashlib.sha256(data).hexdigest()}"))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
        return Descriptor(media_type, digest, len(data))

    config = store(OCI_CONFIG, {"created": f"{year}-01-01T00:00:00.123456789Z"})
    layer = store(OCI_LAYER, year)
    manifest = store(OCI_MANIFEST, {"schemaVersion": 2, "config": config.to_json(), "layers": [layer.to_json()]})
    table = catalog.Table().with_image(config.digest, manifest, {NAME: manifest})
    catalog.save(directory / "cri/images/catalog.json", table)
    return config.digest


@pytest.mark.parametrize(
    ("before", "saved", "now", "expected", "is_warned"),
    [
        (2001, 2001, 2002, 2002, False),
        (2002, 2002, 2001, 2001, False),  # a change was reverted, and the build came from the cache
        (2002, 2001, 2002, 2001, False),
        (2001, 2002, 2003, 2003, True),
        (None, 2002, 2003, 2003, True),
        (None, 2002, 2001, 2002, True),
        (None, 2002, 2002, 2002, False),
    ],
)
def test_a_snapshot_hides_no_later_build(
    tmp_path: Path, before: int | None, saved: int, now: int, expected: int, is_warned: bool
) -> None:
    recorded = {NAME: build(tmp_path / "before", before)} if before else {}
    ids = {saved: build(tmp_path / "saved", saved), now: build(tmp_path / "user", now)}
    nodes = [tmp_path / "first", tmp_path / "second"]
    warnings = []
    assert add_user_images(tmp_path / "user", nodes, warnings.append) == {NAME: ids[now]}
    add_snapshot_images(tmp_path / "saved", recorded, nodes, warnings.append)
    assert [read_catalog(node).names[NAME].image_id for node in nodes] == [ids[expected]] * 2
    assert ["app:1" in warning for warning in warnings] == [True] * is_warned


@pytest.mark.parametrize("text", ["", "[]", '{"version": 1}', '{"version": 1, "images": {"x": {}}}'])
def test_the_users_images_are_not_omitted_silently(tmp_path: Path, text: str) -> None:
    (file := tmp_path / "cri/images/catalog.json").mkdir(parents=True)  # not even root can read it
    add_user_images(tmp_path, [tmp_path / "node"], (warnings := []).append)
    assert "starts without your images" in warnings[0]
    file.rmdir()
    file.write_text(text)
    with pytest.raises(CtlError, match="is not a valid catalog"):
        add_user_images(tmp_path, [tmp_path / "node"], warnings.append)


@pytest.mark.parametrize("has_checksums", [True, False])
def test_every_missing_cut_or_changed_file_of_a_snapshot_is_found(tmp_path: Path, has_checksums: bool) -> None:
    build(saved := tmp_path / "saved", 2001)
    (tmp_path / "rows").mkdir()
    for name, content in {"a": b"row", "b": bytes(2048), "c" * 120: b""}.items():
        (tmp_path / "rows" / name).write_bytes(content)
    volume_archives._pack(tmp_path / "rows", saved / "volumes/rows.tar")
    files = record_files(saved)
    snapshot = Snapshot(True, 1, volumes=["rows"], files=files if has_checksums else {})
    assert len(files) == 5
    for path in map(saved.joinpath, files):
        verify_snapshot(saved, snapshot, tmp_path / "user")
        content = path.read_bytes()
        variants = [None, b"?" + content[1:], *(content[:size] for size in range(0, len(content), 128))]
        if has_checksums and b"row" in content:
            variants.append(content.replace(b"row", b"cow"))
        for variant in variants:
            path.unlink() if variant is None else path.write_bytes(variant)
            with pytest.raises(CtlError, match=f"is damaged .*{path.name}.*save it again"):
                verify_snapshot(saved, snapshot, tmp_path / "user")
        path.write_bytes(content)


def test_no_cluster_starts_from_a_damaged_snapshot(tmp_path: Path) -> None:
    write_metadata(tmp_path, Snapshot(False, 1, files={"backup.tar": {"size": 1, "digest": "sha256:0"}}))
    with pytest.raises(CtlError, match=r"damaged \(backup.tar is missing"), TemporaryCluster(snapshot=tmp_path):
        pass


def test_a_full_backup_replaces_only_another_and_has_no_damaged_image(tmp_path: Path) -> None:
    layout = Layout(tmp_path / "state")
    saved = tmp_path / "saved"
    image_id = build(layout.state_dir, 2001)
    full.save_data(layout, saved)
    full.verify(saved, full.read_contents(saved))
    (saved / "lost+found").mkdir()
    assert full.can_replace(saved) and full.can_replace(tmp_path / "new")
    (saved / "notes").touch()
    assert not any(map(full.can_replace, (saved, saved / "notes", tmp_path)))
    full.check_location(saved, layout)
    with pytest.raises(CtlError, match="is in the state directory"):
        full.check_location(layout.backups / "new", layout)
    full.check_source(layout)
    blob = layout.state_dir / blob_path(image_id)
    blob.write_bytes(blob.read_bytes().replace(b"2001", b"2002"))
    with pytest.raises(CtlError, match="the image app:1 is damaged"):
        full.check_source(layout)
    (layout.state_dir / blob_path(image_id)).unlink()
    with pytest.raises(CtlError, match="the image app:1 is damaged"):
        full.save_data(layout, tmp_path / "second")


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"format": full.FORMAT + 1}, "newer version"),
        ({"files": []}, "is damaged"),
        ({"archives": {"volumes/data": "missing.tar"}}, "is damaged"),
        *(
            ({"archives": {name: "cri/images/catalog.json"}}, "is damaged")
            for name in ("volumes/../../other", "/registry", "nodes/../registry", "volumes/a/link", "pki", "notes")
        ),
    ],
)
def test_invalid_contents_of_a_full_backup_are_refused(tmp_path: Path, changes: dict[str, object], why: str) -> None:
    build(tmp_path / "state", 2001)
    full.save_data(Layout(tmp_path / "state"), tmp_path / "saved")
    file = tmp_path / "saved/contents.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | changes))
    with pytest.raises(CtlError, match=why):
        full.read_contents(file.parent)


@pytest.mark.root
def test_a_full_backup_restores_whatever_is_not_listed_as_left_out(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    restored = ["kubelet/host-paths/mnt+data/table", "nodes/2/kubelet/node/srv/table", "kubelet/unheard-of"]
    restored += ["kubelet/claims/pvc-1/table", "volumes/data/_data/table", "kubelet/plugins/driver/table"]
    for name in (*restored, "kubelet/pods/1/table", "nodes/2/logs/a.log", "volumes/.removed-1/table", "notes"):
        (old / name).parent.mkdir(parents=True, exist_ok=True)
        (old / name).write_text(f'"{old}/logs"')
        os.setxattr(old / name, "user.owner", b"999")
    (tmp_path / "saved").mkdir()
    full.save_data(Layout(old), tmp_path / "saved")
    assert full.restore_data(tmp_path / "saved", full.read_contents(tmp_path / "saved"), Layout(new), new) == []
    assert {str(path.relative_to(new)) for path in new.rglob("*") if path.is_file()} == {*restored}
    assert {os.getxattr(new / name, "user.owner") for name in restored if name.endswith("table")} == {b"999"}
    assert (new / "kubelet/unheard-of").read_text() == f'"{new}/logs"'
    assert (new / restored[0]).read_text() == f'"{old}/logs"'


def test_a_full_backup_does_not_stop_what_could_not_start_again(tmp_path: Path) -> None:
    def pod(name: str, policy: str, state: str) -> Pod:
        spec = {"restartPolicy": policy, "containers": [{}]}
        status = {"containerStatuses": [{"state": {state: {}}}]}
        return Pod(metadata={"name": name, "namespace": "a"}, spec=spec, status=status)

    files = Layout(tmp_path)
    containers = [RunningContainer(files, name, is_removed_on_exit=name == "db") for name in ("db", "web")]
    pods = [pod("job", "Never", "running"), pod("done", "Never", "terminated"), pod("web", "Always", "running")]
    losses = describe_losses(containers, pods)
    assert [loss.partition(",")[0] for loss in losses] == ["the container db", "the pod a/job"]


@pytest.mark.root
def test_owners_that_cannot_be_restored_are_reported(tmp_path: Path) -> None:
    (tmp_path / "rows").mkdir()
    os.chown(tmp_path / "rows", 999, 998)
    volume_archives.transfer("pack", Layout(tmp_path), {tmp_path / "rows": tmp_path / "rows.tar"})
    argv = ["unshare", "--map-root-user", sys.executable, "-m", volume_archives.__name__, "unpack", tmp_path]
    request = json.dumps({str(tmp_path / "copy"): str(tmp_path / "rows.tar")})
    assert "files of 999:998 in the volume copy" in subprocess.check_output(argv, input=request, text=True)


KILLED_WRITER = """
import itertools, os, pathlib, sys
from knarr.ctl.local.backup import scratch

if sys.argv[3] == "power cut":
    scratch.WATCHDOG = "true"
renames = itertools.count()
sys.addaudithook(lambda event, _: event == "os.rename" and next(renames) == int(sys.argv[2]) and os.killpg(0, 9))
with scratch.partial_directory(pathlib.Path(sys.argv[1])) as partial:
    for name in ("both", "keys"):
        (partial / name).write_text("new")
"""


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["kill", "power cut"])
def test_a_killed_writer_leaves_the_previous_result_or_the_new_one(tmp_path: Path, cause: str) -> None:
    outcomes = []
    for step in range(5):
        (saved := tmp_path / str(step) / "saved").mkdir(parents=True)
        for name in ("both", "previous", "lost+found"):
            (saved / name).write_text("old")
        argv = [sys.executable, "-c", KILLED_WRITER, saved, str(step), cause]
        assert subprocess.call(argv, start_new_session=True) == -signal.SIGKILL
        if cause == "power cut":
            recover(saved)
        until(lambda saved=saved: not [*saved.glob(".*")], "the cleanup")
        assert [*saved.parent.iterdir()] == [saved]
        outcomes.append({path.name: path.read_text() for path in saved.iterdir()})
    previous = {"both": "old", "previous": "old", "lost+found": "old"}
    assert outcomes == [previous] * 3 + [{"both": "new", "keys": "new", "lost+found": "old"}] * 2


def test_a_result_in_an_existing_directory_is_private_and_keeps_what_was_added_meanwhile(tmp_path: Path) -> None:
    inode = tmp_path.stat().st_ino
    with partial_directory(tmp_path) as partial:
        (partial / "volumes").mkdir(0o755)
        (tmp_path / "notes").touch()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["notes", "volumes"]
    assert (tmp_path.stat().st_ino, (tmp_path / "volumes").stat().st_mode & 0o777) == (inode, 0o700)


def test_recovery_follows_no_link(tmp_path: Path) -> None:
    (tmp_path / "other/file").mkdir(parents=True)
    (scratch := tmp_path / "saved/.knarr.part-abcd1234").mkdir(parents=True)
    (scratch / "ready").symlink_to(tmp_path / "other")
    recover(tmp_path / "saved")
    assert (tmp_path / "other/file").exists() and not scratch.exists()


@pytest.mark.parametrize(
    ("sizes", "room", "reason"),
    [
        ([4096, 1], capacity.Room(4096, 8192, 2, 4096), ""),
        ([4097, 1], capacity.Room(4096, 8192, 2, 9999), "it needs about 12.3kB, but only 8.19kB are free"),
        ([0, 0, 0], capacity.Room(4096, 8192, 2, 4096), "it needs about 3 inodes, but only 2 are free"),
        ([1 << 32], capacity.Room(4096, None, None, (1 << 32) - 1), "files are limited to 4.29GB there"),
        ([1 << 40], capacity.Room(4096, None, None, 1 << 60), ""),
    ],
)
def test_what_does_not_fit_is_named(sizes: list[int], room: capacity.Room, reason: str) -> None:
    found = capacity.shortage(sizes, room)
    assert found.endswith(reason) and bool(found) == bool(reason)


def test_the_estimate_of_an_archive_counts_no_holes_and_each_linked_file_once(tmp_path: Path) -> None:
    (volume := tmp_path / "volume/inner").mkdir(parents=True)
    (volume / "sparse").write_bytes(b"x" * (1 << 20))
    os.truncate(volume / "sparse", 4 << 20)
    os.link(volume / "sparse", volume / "second")
    (volume / "outside").symlink_to("/usr")
    volume_archives._pack(volume.parent, tmp_path / "volume.tar")
    assert 0 <= (tmp_path / "volume.tar").stat().st_size - capacity.archive_size(volume.parent) < 4096


@pytest.mark.parametrize("ranges_max", [100, 2])
def test_a_backup_keeps_the_holes_of_a_volume(tmp_path: Path, monkeypatch, ranges_max: int) -> None:
    monkeypatch.setattr("knarr.trees.pack._RANGES_MAX", ranges_max)
    (volume := tmp_path / "volume").mkdir()
    names = "disk", "only-a-hole-" + "é" * 60
    with (volume / names[0]).open("wb") as file, (volume / names[1]).open("wb") as hole:
        for offset in (0, 100_000, 4 << 20, (4 << 20) + 100_000, 8 << 20):
            file.seek(offset)
            file.write(b"data")
        hole.truncate(2 << 20)
    volume_archives._pack(volume, archive := tmp_path / "volume.tar")
    volume_archives._unpack(tmp_path / "restored", archive)
    (tmp_path / "by-tar").mkdir()
    assert os.system(f"tar -C {tmp_path}/by-tar -xf {archive}") == 0
    for copy in (top / name for top in (tmp_path / "restored", tmp_path / "by-tar/volume") for name in names):
        assert copy.read_bytes() == (volume / copy.name).read_bytes()
        assert copy.stat().st_blocks * 512 < 5 << 20
    assert archive.stat().st_size < (100_000 if ranges_max > 2 else 5 << 20)


def test_a_restore_names_the_anonymous_volumes(tmp_path: Path) -> None:
    layout = Layout(tmp_path / "state")
    old = "a" * 64
    anonymous = "b" * 64
    of_dev = "c" * 64
    labels = {old: None, anonymous: {anonymous_volumes.LABEL: ""}, of_dev: {"knarr.dev/mount": "db:/a"}, "named": {}}
    for name, own in labels.items():
        (layout.volumes / name / "_data").mkdir(parents=True)
        if own is not None:
            (layout.volumes / name / "volume.json").write_text(json.dumps({"labels": own}))
    uses = {anonymous: "/data in the container db"}
    lines = anonymous_volumes.format_warning(anonymous_volumes.find_names(layout), uses).splitlines()
    assert lines[1:-1] == [f"  {old}", f"  {anonymous} (was /data in the container db)"]


def test_a_writer_removes_abandoned_scratch_directories_only(tmp_path: Path) -> None:
    with partial_directory(tmp_path / "saved") as first:
        abandoned = shutil.copytree(first.parent, tmp_path / ".saved.part-abcd1234")
        with partial_directory(tmp_path / "saved"):
            assert first.exists() and not abandoned.exists()
