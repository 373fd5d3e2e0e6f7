"""NFS volumes. Few test hosts support NFS, so a fake ``mount`` records its arguments and bind-mounts a directory."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage import nfs
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.protos.k8s import core_v1_pb2 as core


def test_a_persistent_volume_supplies_its_mount_options(pod: Any) -> None:
    volume = core.PersistentVolume(spec={"mountOptions": ["nfsvers=4.1", "hard"]})
    volume.spec.persistentVolumeSource.nfs.CopyFrom(core.NFSVolumeSource(server="2001:db8::1", path="/data"))
    claim = {"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": True}}
    web = pod(volumes=[claim, {"name": "other", "emptyDir": {}}])
    assert [*nfs.nfs_mounts(web, {"c": volume})] == [("v", "[2001:db8::1]:/data", ["nfsvers=4.1", "hard", "ro"])]


@pytest.mark.root
async def test_a_share_is_mounted_once_and_its_files_outlive_the_pod(
    tmp_path: Path, pod: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "share").mkdir()
    script = f'echo "$@" >> {tmp_path}/calls; exec {shutil.which("mount")} --bind {tmp_path}/share "$6"'
    (tmp_path / "mount").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "mount").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    web = pod(volumes=[{"name": "v", "nfs": {"server": "files.test", "path": "/export"}}])
    volumes = Volumes(tmp_path / "the pods")
    directory = volumes.pod_dir("u1") / "volumes"
    try:
        assert await nfs.mount(web, {}, directory) == await nfs.mount(web, {}, directory) == {"v": f"{directory}/v"}
        (directory / "v/file").write_text("kept")
    finally:
        volumes.remove("u1")
    assert (tmp_path / "calls").read_text() == f"-t nfs -o defaults files.test:/export {directory}/v\n"
    assert (tmp_path / "share/file").read_text() == "kept" and not volumes.uids()


async def test_a_server_that_looks_like_an_option_is_refused(tmp_path: Path, pod: Any) -> None:
    web = pod(volumes=[{"name": "v", "nfs": {"server": "-V", "path": "/"}}])
    with pytest.raises(ConfigError, match="volume v: cannot mount -V:/: the server is not a host name"):
        await nfs.mount(web, {}, tmp_path)
