"""Volumes through the Docker Engine API, those of earlier versions too."""

import time
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient
from docker.errors import APIError, NotFound
from support.waiting import until


def run(client: DockerClient, volume: str, script: str) -> str:
    return client.containers.run(
        "busybox", ["sh", "-c", script], volumes={volume: {"bind": "/v"}}, remove=True
    ).decode()


def names(client: DockerClient, **filters: Any) -> list[str]:
    return [volume.name for volume in client.volumes.list(filters=filters)]


def test_a_volume_is_created_once_and_removed_only_when_unused(client: DockerClient) -> None:
    since = time.time()
    volume = client.volumes.create("data", labels={"a": "b"})
    container = client.containers.run("busybox", ["touch", "/v/file"], volumes=["data:/v"], detach=True)
    container.wait()
    assert client.volumes.create("data", labels={"other": ""}).attrs == volume.attrs
    assert (Path(volume.attrs["Mountpoint"]) / "file").exists()
    with pytest.raises(APIError, match=rf"409.*remove data: volume is in use - \[{container.id}\]"):
        volume.remove()
    container.remove()
    volume.remove()
    assert client.api.delete(f"{client.api.base_url}/volumes/data?force=1").status_code == 204
    with pytest.raises(NotFound, match="get data: no such volume"):
        volume.remove()
    events = client.events(since=since, until=time.time(), filters={"volume": "data"}, decode=True)
    assert [event["Action"] for event in events] == ["create", "mount", "unmount", "destroy"]


def test_volumes_of_earlier_versions_open_unchanged(node: Any, client: DockerClient) -> None:
    nameless = "ab" * 32
    for name in ("d", "labeled", nameless):
        (node.state_dir / f"volumes/{name}/_data").mkdir(parents=True)
    (node.state_dir / "volumes/d/_data/file").write_text("kept")
    (node.state_dir / "volumes/labeled/volume.json").write_text('{"labels": {"a": "b"}}')
    assert [volume.attrs["Labels"] for volume in client.volumes.list()][1:] == [None, {"a": "b"}]
    assert run(client, "d", "cat /v/file") == "kept"
    assert client.volumes.prune()["VolumesDeleted"] == [nameless]


def test_filters_apply_to_list_and_prune(node: Any, client: DockerClient) -> None:
    client.volumes.create("data", labels={"a": "b", "c": ""})
    client.volumes.create("logs", labels={"a": "x"})
    client.volumes.create("used")
    run(client, "logs", "head -c 65536 /dev/urandom >/v/file")
    client.containers.create("busybox", "true", volumes=["used:/v"])
    assert names(client, label="a") == names(client, name=["^dat", "og"]) == names(client, dangling=True)
    assert names(client, label=["a=b", "c"]) == ["data"] and names(client, dangling=False) == ["used"]
    assert names(client, driver="nfs") == [] and client.volumes.prune()["VolumesDeleted"] == []
    assert client.volumes.prune({"all": True, "label!": "c"}) == {"VolumesDeleted": ["logs"], "SpaceReclaimed": 65536}
    with node.client("1.41").api as old:  # it prunes named volumes by default
        assert old.prune_volumes()["VolumesDeleted"] == ["data"]


def test_bad_requests_create_no_volume(client: DockerClient) -> None:
    for arguments, message in [
        ({"name": "../up"}, "400.*includes invalid characters"),
        ({"driver": "cloud"}, '404.*plugin "cloud" not found'),
        ({"driver_opts": {"color": "red"}}, '400.*invalid option: "color"'),
        ({"driver_opts": {"type": "tmpfs"}}, '400.*missing required option: "device"'),
    ]:
        with pytest.raises(APIError, match=message):
            client.volumes.create(**arguments)
    assert names(client) == []


@pytest.mark.fails_with_ptrace("the volume needs a mount")
def test_a_tmpfs_lasts_while_a_container_runs_on_it(node: Any, client: DockerClient) -> None:
    options = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,uid=7,noexec"}
    volume = client.volumes.create("memory", driver_opts=options)
    holder = client.containers.run("busybox", ["sleep", "600"], volumes=["memory:/v"], detach=True)
    assert run(client, "memory", "echo shared >/v/file; stat -c %u /v; df -k /v").split()[::9] == ["7", "1024"]
    node.kill_engine()
    client.close()  # drops its connection to that engine
    assert run(client, "memory", "cat /v/file") == run(client, "memory", "cat /v/file") == "shared\n"
    assert holder.exec_run("cat /v/file").output == b"shared\n"
    holder.kill()
    until(lambda: not Path(volume.attrs["Mountpoint"]).is_mount())
    assert run(client, "memory", "ls /v") == ""
    holder.remove()
    volume.remove()


@pytest.mark.parametrize(
    ("words", "written"),
    [("bind", "yes"), pytest.param("ro,bind", "no", marks=pytest.mark.fails_with_ptrace("the volume needs a mount"))],
)
def test_a_bind_volume_is_removed_without_its_files(
    client: DockerClient, tmp_path: Path, words: str, written: str
) -> None:
    (tmp_path / "file").write_text("mine ")
    volume = client.volumes.create("bound", driver_opts={"type": "none", "device": str(tmp_path), "o": words})
    assert run(client, "bound", "cat /v/file; touch /v/new && echo yes || echo no") == f"mine {written}\n"
    assert client.volumes.prune({"all": True})["VolumesDeleted"] == []
    volume.remove()
    assert (tmp_path / "file").exists() and (tmp_path / "new").exists() == (written == "yes")


@pytest.mark.fails_with_ptrace("the volume needs a mount")
def test_a_mount_that_fails_is_reported_without_its_options(client: DockerClient) -> None:
    options = {"type": "nosuchfs", "device": ":/export", "o": "addr=127.0.0.1,password=secret"}
    volume = client.volumes.create("remote", driver_opts=options)
    with pytest.raises(APIError, match=r"failed to mount local volume: mount :/export:.*: no such device") as caught:
        run(client, "remote", "true")
    assert "secret" not in str(caught.value)
    volume.remove()


def test_a_tmpfs_takes_the_mode_of_the_directory_that_it_covers(client: DockerClient, tmp_path: Path) -> None:
    (tmp_path / "private").mkdir(0o710)
    tmpfs = {"/etc": "", "/etc/new": "", "/new": "", "/host/private": "", "/tmp": "mode=700", "/dev/shm": ""}
    options = {"tmpfs": tmpfs, "volumes": [f"{tmp_path}:/host"], "network_mode": "none"}
    modes = client.containers.run("busybox", ["stat", "-c", "%a", *tmpfs], **options)
    assert modes.decode().split() == ["755", "1777", "1777", "710", "700", "1777"]
