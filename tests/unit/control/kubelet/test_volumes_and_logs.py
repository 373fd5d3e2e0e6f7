"""Volumes on disk, and reading container logs."""

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.containers.crilog import Formatter, parse, stamp_ns, tail_offset
from knarr.control.api.pods.references import containers_of
from knarr.control.kubelet.cri import cgroups
from knarr.control.kubelet.decisions.cri_inputs import Inputs
from knarr.control.kubelet.decisions.cri_mounts import container_mounts
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.decisions.hosts_file import hosts_text
from knarr.control.kubelet.logs.reader import Query, last_output, read_log
from knarr.control.kubelet.storage.atomic_writer import Ownership, write_files
from knarr.control.kubelet.storage.csi.mounter import Mounter
from knarr.control.kubelet.storage.csi.ownership import applies_fs_group
from knarr.control.kubelet.storage.csi.requests import VolumeSpec
from knarr.control.kubelet.storage.projection import File, files_of, objects_of_variables, objects_of_volumes
from knarr.control.kubelet.storage.volumes import Volumes, refuse_block_volumes
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver


def mount(volumes: Volumes, web: core.Pod, sources: Sources) -> dict[str, str]:
    return {volume.name: str(volumes.mount(web, volume, sources)) for volume in web.spec.volumes}


def test_a_volume_is_updated_atomically_and_stale_files_are_removed(tmp_path: Path) -> None:
    write_files(tmp_path, [File("a", b"1", 0o644), File("d/b", b"2", 0o600)], Ownership())
    assert (tmp_path / "a").read_text() == "1"
    assert (tmp_path / "d/b").stat().st_mode & 0o777 == 0o600
    before = (tmp_path / "..data").readlink()
    (tmp_path / "a").unlink()  # as if the kubelet was killed before it made the link
    write_files(tmp_path, [File("a", b"1", 0o644), File("d/b", b"2", 0o600)], Ownership())
    assert ((tmp_path / "..data").readlink(), (tmp_path / "a").read_text()) == (before, "1")
    (tmp_path / "mount-point").mkdir()
    write_files(tmp_path, [File("a", b"3", 0o644)], Ownership())
    assert (tmp_path / "a").read_text() == "3"
    current = (tmp_path / "..data").readlink().name
    assert {entry.name for entry in tmp_path.iterdir()} == {"..data", current, "a", "mount-point"}


@pytest.mark.root
def test_kinds_of_volume(tmp_path: Path, pod: Any) -> None:
    projected = {
        "sources": [
            {"configMap": {"name": "c", "items": [{"key": "k", "path": "conf/k"}]}},
            {"secret": {"name": "s"}},
            {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        ]
    }
    web = pod(
        volumes=[
            {"name": "scratch", "emptyDir": {}},
            {"name": "all", "projected": projected},
            {"name": "host", "hostPath": {"path": str(tmp_path / "new"), "type": "DirectoryOrCreate"}},
            {"name": "untyped", "hostPath": {"path": str(tmp_path / "new" / "too")}},
        ]
    )
    assert objects_of_volumes(web.spec.volumes) == ({"c"}, {"s"})
    sources = Sources({"c": core.ConfigMap(data={"k": "v"})}, {"s": core.Secret(data={"p": b"\0"})})
    paths = mount(Volumes(tmp_path / "pods"), web, sources)
    assert (Path(paths["all"]) / "conf/k").read_text() == "v"
    assert (Path(paths["all"]) / "p").read_bytes() == b"\0"
    assert (Path(paths["all"]) / "name").read_text() == "web"
    assert Path(paths["scratch"]).stat().st_mode & 0o777 == 0o777
    assert (tmp_path / "new" / "too").is_dir()
    Volumes(tmp_path / "pods").remove("u1")
    assert not (tmp_path / "pods/u1").exists() and (tmp_path / "new").is_dir()


@pytest.mark.root
def test_secrets_can_be_read_by_the_pods_group(tmp_path: Path, pod: Any) -> None:
    """See securityContext.fsGroup; without it, a non-root user cannot read a file with mode 0400."""
    web = pod(volumes=[{"name": "v", "secret": {"secretName": "s", "defaultMode": 0o400}}])
    web.spec.securityContext.fsGroup = 2000
    path = mount(Volumes(tmp_path), web, Sources({}, {"s": core.Secret(data={"p": b"x"})}))["v"]
    st = (Path(path) / "p").stat()
    Volumes(tmp_path).remove("u1")
    assert (st.st_uid, st.st_gid, st.st_mode & 0o777) == (0, 2000, 0o440)


@pytest.mark.root
@pytest.mark.parametrize(
    ("context", "other_user", "expected"),
    [
        ({}, None, (0, 0, 0o644)),
        ({"runAsUser": 1000}, None, (1000, 0, 0o600)),
        ({"fsGroup": 2000}, None, (0, 2000, 0o640)),
        ({"runAsUser": 1000, "fsGroup": 2000}, None, (1000, 2000, 0o640)),
        ({"runAsUser": 1000}, 1001, (0, 0, 0o644)),
    ],
)
def test_a_token_is_private_if_all_containers_can_still_read_it(
    tmp_path: Path, pod: Any, context: dict[str, int], other_user: int | None, expected: tuple[int, int, int]
) -> None:
    volume = {"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}
    web = pod("a", "b", volumes=[volume], securityContext=context)
    if other_user:
        web.spec.containers[1].securityContext.runAsUser = other_user
    token = Path(mount(Volumes(tmp_path), web, Sources(tokens={("", 0): "t"}))["v"], "token").stat()
    Volumes(tmp_path).remove("u1")
    assert (token.st_uid, token.st_gid, token.st_mode & 0o777) == expected


@pytest.mark.parametrize(
    ("mode", "changes"), [("ReadWriteOnce", True), ("ReadWriteOncePod", True), ("ReadWriteMany", False)]
)
def test_fs_group_applies_to_csi_volumes_with_single_node_access(mode: str, changes: bool) -> None:
    assert applies_fs_group(CSIDriver(), VolumeSpec("v", "driver", "handle", fs_type="ext4", modes=[mode])) is changes


def test_a_very_deep_directory_tree_is_removed_with_its_pod(tmp_path: Path, pod: Any) -> None:
    volumes = Volumes(tmp_path / "pods")
    parent_fd = os.open(mount(volumes, pod(volumes=[{"name": "v", "emptyDir": {}}]), Sources())["v"], os.O_RDONLY)
    for _ in range(3000):
        os.mkdir("d", dir_fd=parent_fd)
        child_fd = os.open("d", os.O_RDONLY, dir_fd=parent_fd)
        os.close(parent_fd)
        parent_fd = child_fd
    os.close(parent_fd)
    volumes.remove("u1")
    assert not (tmp_path / "pods/u1").exists()


def _mounted(path: str | Path) -> list[str]:
    """Type and options of the mounts on a path."""
    rows = (row.split() for row in Path("/proc/self/mounts").read_text().splitlines())
    return [f"{row[2]} {row[3]}" for row in rows if row[1] == str(path)]


@pytest.mark.root
def test_an_empty_dir_in_memory_is_a_tmpfs_of_its_size(tmp_path: Path, pod: Any) -> None:
    memory = {"emptyDir": {"medium": "Memory"}}
    main = {"name": "main", "image": "i", "resources": {"limits": {"memory": "8Mi"}}}
    web = pod(main, volumes=[{"name": "all", **memory}, {"name": "small", "emptyDir": {**memory["emptyDir"]}}])
    web.spec.volumes[1].volumeSource.emptyDir.sizeLimit.string = "1Mi"
    web.spec.securityContext.fsGroup = 2000
    sources = Sources(allocatable={"memory": "64Mi"})
    volumes = Volumes(tmp_path)
    paths = mount(volumes, web, sources)
    (Path(paths["small"]) / "secret").write_text("x")
    assert mount(Volumes(tmp_path), web, sources) == paths, "a restarted kubelet"
    assert (Path(paths["small"]) / "secret").read_text() == "x"
    assert ["tmpfs" in row and "size=8192k" in row for row in _mounted(paths["all"])] == [True]
    assert ["tmpfs" in row and "size=1024k" in row for row in _mounted(paths["small"])] == [True]
    st = Path(paths["small"]).stat()
    assert (st.st_mode & 0o7777, st.st_gid) == (0o3777, 2000)
    with pytest.raises(OSError, match="No space left"):
        (Path(paths["small"]) / "large").write_bytes(b"x" * (2 << 20))
    Volumes(tmp_path).subpath(web, "main", 0, paths["all"], "below")
    Volumes(tmp_path).unmount("u1")
    assert not _mounted(paths["all"]) and not _mounted(paths["small"]) and not list(Path(paths["small"]).iterdir())
    mount(Volumes(tmp_path), web, sources)
    Volumes(tmp_path).remove("u1")
    assert not _mounted(paths["all"]) and not (tmp_path / "u1").exists()


def test_volumes_that_cannot_be_set_up_report_the_reason(tmp_path: Path, pod: Any) -> None:
    for volume, message in (
        ({"configMap": {"name": "no"}}, 'configmap "no" not found'),
        ({"hostPath": {"path": "/nowhere/at/all", "type": "Directory"}}, "type check failed"),
        ({"nfs": {"server": "s", "path": "/"}}, "nfs is not supported"),
        (
            {"emptyDir": {"medium": "HugePages"}},
            "medium HugePages needs containers that request",
        ),
    ):
        with pytest.raises(ConfigError, match=message):
            mount(Volumes(tmp_path), pod(volumes=[{"name": "v", **volume}]), Sources())


@pytest.mark.parametrize(
    ("name", "kind", "message"),
    [
        ("file", "DirectoryOrCreate", ": {0} is not a directory, it's a File"),
        ("", "Socket", ": {0} is not a socket file, it's a Directory"),
        ("absent", "File", ', {0} is not a file, unable to determine its type: path "{0}" does not exist'),
        ("file/below", "File", ", {0} is not a file, unable to determine its type: Not a directory"),
        ("pipe", "File", ", {0} is not a file, unable to determine its type: it is not a file, directory, socket"),
    ],
)
def test_a_host_path_of_another_type_is_described(tmp_path: Path, pod: Any, name: str, kind: str, message: str) -> None:
    (tmp_path / "file").touch()
    os.mkfifo(tmp_path / "pipe")
    web = pod(volumes=[{"name": "v", "hostPath": {"path": str(tmp_path / name), "type": kind}}])
    with pytest.raises(ConfigError) as error:
        mount(Volumes(tmp_path / "pods"), web, Sources())
    assert f"hostPath type check failed{message.format(tmp_path / name)}" in str(error.value)


def test_a_cgroup_that_the_runtime_removes_concurrently_is_tolerated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "kubepods/podu1/container").mkdir(parents=True)
    scandir = os.scandir

    def late(path: Any) -> Any:
        if str(path).endswith("container"):
            Path(path).rmdir()
        return scandir(path)

    monkeypatch.setattr(os, "scandir", late)
    cgroups.remove("/kubepods/podu1", [tmp_path])
    assert list(tmp_path.iterdir()) == []


def test_hosts_file(pod: Any) -> None:
    web = pod(subdomain="sub", hostAliases=[{"ip": "192.0.2.9", "hostnames": ["db", "cache"]}])
    text = hosts_text(web, "web", ("10.0.0.5",), "cluster.local")
    assert "10.0.0.5\tweb.sub.default.svc.cluster.local\tweb\n" in text
    assert "192.0.2.9\tdb\tcache\n" in text


# -- logs --------------------------------------------------------------------------------------------------------


def line(content: str, tag: str = "F", second: int = 0, stream: str = "stdout") -> bytes:
    return f"2026-01-31T12:00:{second:02}.000000001Z {stream} {tag} {content}\n".encode()


def test_the_end_of_a_log(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(line("a") + line("b", tag="P") + line("c") + line("d", stream="stderr"))
    assert last_output(log, 2, 100) == "bc\nd\n"
    assert last_output(log, 80, 4) == "c\nd\n"
    with pytest.raises(FileNotFoundError):
        last_output(tmp_path / "none.log", 80, 4)


def test_lines_of_the_log_format() -> None:
    entry = parse(line("hello world").rstrip(b"\n"))
    assert entry is not None
    assert (entry.stream, entry.partial, entry.content) == ("stdout", False, b"hello world")
    assert stamp_ns(entry.stamp) == 1_769_860_800_000_000_001
    assert stamp_ns("2026-01-31T13:00:00+01:00") == 1_769_860_800_000_000_000
    assert parse(b"not a log line") is None


def test_partial_lines_are_joined_and_stamped_once() -> None:
    formatter = Formatter(timestamps=True)
    pieces = [line("one ", "P"), line("line", "F"), line("two", "F", 1)]
    text = b"".join(formatter.format(parse(piece)) for piece in pieces)
    assert text == b"2026-01-31T12:00:00.000000001Z one line\n2026-01-31T12:00:01.000000001Z two\n"


def test_the_byte_limit_truncates_and_ends_the_output() -> None:
    formatter = Formatter(bytes_left=8)
    assert formatter.format(parse(line("hello"))) + formatter.format(parse(line("world"))) == b"hello\nwo"
    assert formatter.is_done


async def read(path: Path, query: Query) -> str:
    return b"".join([chunk async for chunk in read_log(path, query, lambda: False)]).decode()


async def test_tail_and_since(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(b"".join(line(f"n{n}", second=n) for n in range(10)))
    assert await read(log, Query(tail_lines=2)) == "n8\nn9\n"
    assert await read(log, Query(tail_lines=0)) == ""
    assert await read(log, Query(tail_lines=99)) == "".join(f"n{n}\n" for n in range(10))
    assert await read(log, Query(since_ns=stamp_ns("2026-01-31T12:00:08Z"))) == "n8\nn9\n"


@given(st.lists(st.tuples(st.integers(0, 200), st.booleans()), max_size=60), st.integers(0, 70))
def test_tail_matches_the_last_lines_of_the_full_log(pieces: list[tuple[int, bool]], lines: int) -> None:
    """Compare with the naive implementation: assemble everything, then slice."""
    from knarr.containers import crilog

    content = b"".join(line("x" * size, "F" if full else "P") for size, full in pieces)
    old, crilog.BLOCK = crilog.BLOCK, 64
    try:
        offset = tail_offset(lambda at, length: content[at : at + length], len(content), lines)
    finally:
        crilog.BLOCK = old

    def text(data: bytes) -> str:
        formatter = Formatter()
        return b"".join(formatter.format(parse(piece)) for piece in data.split(b"\n")).decode()

    *complete, unfinished = text(content).split("\n")
    expected = "".join(f"{row}\n" for row in complete[-lines:]) + unfinished if lines else ""
    assert text(content[offset:]) == expected


async def test_follow_through_rotation_until_the_container_exits(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(line("first"))
    running = True
    chunks: asyncio.Queue[bytes] = asyncio.Queue()

    async def follow() -> None:
        async for chunk in read_log(log, Query(follow=True), lambda: running):
            chunks.put_nowait(chunk)

    reader = asyncio.create_task(follow())
    async with asyncio.timeout(60):
        assert await chunks.get() == b"first\n"
        with log.open("ab") as file:
            file.write(line("second"))
        log.rename(tmp_path / "0.log.1")
        log.write_bytes(line("third"))
        text = b""
        while not text.endswith(b"third\n"):
            text += await chunks.get()
        assert text == b"second\nthird\n"
        running = False
        await reader


def test_host_paths_below_the_standard_directory_map_to_the_kubelet_root(tmp_path: Path) -> None:
    driver = core.Pod(metadata={"name": "driver", "uid": "u1"})
    container = driver.spec.containers.add()
    for name, target in (("pods", "/var/lib/kubelet/pods"), ("plugins", "/csi")):
        source = driver.spec.volumes.add(name=name).volumeSource.hostPath
        source.path = f"/var/lib/kubelet/{name}/"
        source.type = "Directory"
        container.volumeMounts.add(name=name, mountPath=target)
        (tmp_path / name).mkdir()
    paths = mount(Volumes(tmp_path / "pods"), driver, Sources({}, {}))
    translated = container_mounts(driver, container, Inputs({}, paths, "i"))
    mounts = {mount.container_path: mount.host_path for mount in translated}
    pods = str(tmp_path / "pods")
    assert mounts == {"/var/lib/kubelet/pods": pods, pods: pods, "/csi": str(tmp_path / "plugins")}


@pytest.mark.parametrize(
    ("source", "mode"),
    [({}, 0o644), ({"defaultMode": 0}, 0), ({"items": [{"key": "k", "path": "k", "mode": 0}]}, 0)],
)
def test_a_file_mode_of_zero_is_not_the_default(pod: Any, source: dict[str, Any], mode: int) -> None:
    web = pod(volumes=[{"name": "v", "secret": {"secretName": "s", **source}}])
    sources = Sources({}, {"s": core.Secret(data={"k": b"v"})})
    assert files_of(web, web.spec.volumes[0], sources) == [File("k", b"v", mode)]


def test_objects_of_ephemeral_containers_are_fetched(pod: Any) -> None:
    debugger = {"name": "debug", "image": "i", "envFrom": [{"secretRef": {"name": "s", "optional": True}}]}
    assert objects_of_variables(containers_of(pod(ephemeralContainers=[debugger]).spec)) == (set(), {"s"})


def test_a_pod_with_a_block_volume_does_not_start(pod: Any) -> None:
    refuse_block_volumes(pod(), {"data": core.PersistentVolume(spec={"volumeMode": "Filesystem"}), "unbound": None})
    with pytest.raises(ConfigError, match="volumeMode Block is not supported"):
        refuse_block_volumes(pod(), {"data": core.PersistentVolume(spec={"volumeMode": "Block"})})
    container = {"name": "db", "image": "i", "volumeDevices": [{"name": "data", "devicePath": "/dev/xvda"}]}
    with pytest.raises(ConfigError, match="container db: volumeDevices is not supported"):
        refuse_block_volumes(pod(container), {})


async def test_an_inline_volume_needs_a_driver_that_allows_it(tmp_path: Path, pod: Any) -> None:
    client = AsyncMock()
    client.get.return_value = CSIDriver(spec={"volumeLifecycleModes": ["Persistent"]})
    plugins: Any = SimpleNamespace(drivers={"disks": object()})
    mounter = Mounter(client, "n1", plugins, tmp_path, tmp_path)
    with pytest.raises(ConfigError, match="volumeLifecycleModes of CSIDriver disks lacks Ephemeral"):
        await mounter.mount(pod(volumes=[{"name": "v", "csi": {"driver": "disks"}}]), {})
    assert list(tmp_path.iterdir()) == []
