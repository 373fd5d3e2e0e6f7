"""A subPath stays the file that the kubelet has checked, and a descriptor belongs to the mount that has opened it."""

import errno
import os
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.containers.emulated_mounts import PIN_SUFFIX
from knarr.cri_runtime.pod import spec
from knarr.cri_runtime.ptrace_isolation import container_files
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.union import Mount, Union
from knarr.cri_runtime.syscalls.files import VOLUME
from knarr.protos.cri import runtime_pb2 as cri

THREAD = SimpleNamespace(tid=os.getpid(), identity=SimpleNamespace(pid=1), credentials=None)


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    for name in ("volume/above/sub", "outside/sub"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "file").write_text(name)
    return tmp_path.resolve() / "volume"


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def pin(volume: Path, path: str) -> Path:
    (link := volume.with_name(f"0{PIN_SUFFIX}")).symlink_to(volume / path)
    return link


def start(stack: ExitStack, volume: Path, subpath: Path) -> UnionPaths:
    """Return the files of a container that has ``volume`` at /all, and ``subpath`` read-only at /part."""
    (root := volume.with_name("root")).mkdir()
    union = Union(Mount(b"", bytes(root)))
    for target, source in (("/all", volume), ("/part", subpath)):
        request = cri.Mount(container_path=target, host_path=str(source), readonly=target == "/part")
        mount = container_files._mount_of(spec._mount(request, 0, ""), VOLUME)
        if mount.is_pinned:
            stack.callback(os.close, mount.hold())
        union.mount(mount)
    return UnionPaths(union)


def replace_with_link(volume: Path, name: str) -> None:
    (volume / name).rename(volume / "moved")
    (volume / name).symlink_to(volume.with_name("outside") / Path(name).relative_to("above"))


def open_file(stack: ExitStack, paths: UnionPaths, path: bytes) -> int:
    stack.callback(os.close, fd := os.open(paths.union.resolve(path).host, os.O_RDONLY))
    return fd


@pytest.mark.parametrize("name", ["above", "above/sub", "above/sub/file"])
def test_a_link_that_appears_after_the_kubelets_check_is_refused(stack, volume, name):
    subpath = pin(volume, "above/sub/file")
    replace_with_link(volume, name)
    with pytest.raises(OSError, match="sub/file") as caught:
        start(stack, volume, subpath)
    assert caught.value.errno == errno.ELOOP


@pytest.mark.parametrize("name", ["above", "above/sub"])
def test_a_running_container_keeps_a_directory_that_is_replaced_with_a_link(stack, volume, name):
    paths = start(stack, volume, pin(volume, "above/sub"))
    replace_with_link(volume, name)
    fd = open_file(stack, paths, b"/part/file")
    assert os.read(fd, 100) == b"volume/above/sub"
    assert paths.descriptor(THREAD, fd).node.path == b"/part/file"


def test_a_running_container_keeps_a_file_that_is_deleted(stack, volume):
    paths = start(stack, volume, pin(volume, "above/sub/file"))
    (volume / "above/sub/file").unlink()
    fd = open_file(stack, paths, b"/part")
    assert os.read(fd, 100) == b"volume/above/sub"
    assert paths.descriptor(THREAD, fd).node.mount.is_readonly


@pytest.mark.parametrize("is_pinned", [True, False])
def test_a_directory_that_is_open_in_two_mounts_is_read_only_in_one(stack, volume, is_pinned):
    paths = start(stack, volume, pin(volume, "above/sub") if is_pinned else volume / "above/sub")
    opened = {path: open_file(stack, paths, path) for path in (b"/all/above/sub", b"/part")}
    assert paths.descriptor(THREAD, opened[b"/part"]).node.mount.is_readonly, "if the mount is unknown"
    for path, fd in opened.items():
        node = paths.union.resolve(path)
        paths.overlaps.note(node.mount, node.st, (THREAD.identity.pid, fd))
    for path, fd in opened.items():
        node = paths.descriptor(THREAD, fd).node
        assert (node.path, node.mount.is_readonly) == (path, path == b"/part")
