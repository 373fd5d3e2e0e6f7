"""The union shows the files that overlayfs would show, and no path leads out of the container."""

import errno
import os
import stat
from pathlib import Path

import pytest

from knarr.cri_runtime.ptrace_isolation.union import Mount, Union
from knarr.cri_runtime.ptrace_isolation.workspace import Workspace
from knarr.linux.layer_formats import layer_format

BASE = "file gone back opaque/old merged/base was-file was-dir/old cut/old data/hidden"
MIDDLE = "file gone! back! opaque/* opaque/new merged/middle was-file/new was-dir cut!"
TOP = "back merged/top cut/new up>../../.. abs>/merged rel>merged/top loop>loop lost>none"
FILES = {
    "/file": "middle",
    "/back": "top",
    "/opaque/new": "middle",
    "/merged/base": "base",
    "/merged/middle": "middle",
    "/merged/top": "top",
    "/was-file/new": "middle",
    "/was-dir": "middle",
    "/cut/new": "top",
    "/data/hidden": "base",
}
"""The layer that provides each regular file."""


def write_layer(directory: Path, entries: str) -> bytes:
    """``NAME!`` is a whiteout, ``NAME/*`` an opaque directory and ``NAME>TARGET`` a link. A file names its layer."""
    directory.mkdir()
    for entry in entries.split():
        name, _, target = entry.rstrip("!").partition(">")
        path = directory / name
        path.parent.mkdir(exist_ok=True)
        if target:
            path.symlink_to(target)
        elif entry.endswith("!"):
            layer_format().make_whiteout(path)
        elif entry.endswith("*"):
            layer_format().mark_opaque(path.parent)
        else:
            path.write_text(directory.name)
    return bytes(directory)


@pytest.fixture(params=[True, False], ids=["the top layer is writable", "the writable layer is empty"])
def union(request, tmp_path):
    layers = {"top": TOP, "middle": MIDDLE, "base": BASE}
    layers = layers if request.param else {"upper": "", **layers}
    upper, *lowers = (write_layer(tmp_path / name, entries) for name, entries in layers.items())
    return Union(Mount(b"", upper, tuple(lowers), workspace=Workspace(write_layer(tmp_path / "work", ""), True)))


def files_of(union: Union, path: bytes = b"") -> dict[str, str]:
    node = union.at(path)
    if stat.S_ISDIR(node.st.st_mode):
        below = (files_of(union, path + b"/" + name) for name in union.entries(node))
        return {name: text for files in below for name, text in files.items()}
    return {path.decode(): Path(os.fsdecode(node.host)).read_text()} if stat.S_ISREG(node.st.st_mode) else {}


def resolved(union: Union, path: str, **options) -> str:
    try:
        return union.resolve(path.encode(), **options).path.decode() or "/"
    except OSError as err:
        return errno.errorcode[err.errno]


def test_each_file_comes_from_the_highest_layer_that_has_it(union):
    assert files_of(union) == FILES
    for hidden in ("/gone", "/opaque/old", "/was-dir/old", "/cut/old", "/file/below"):
        assert union.at(hidden.encode()) is None, hidden


def test_the_writable_layer_hides_files_too(union, tmp_path):
    union.remove(union.at(b""), b"file", union.at(b"/file"))
    layer_format().mark_opaque(union.writable(union.at(b"/data")).upper)
    assert files_of(union).keys() == FILES.keys() - {"/file", "/data/hidden"}
    assert union.at(b"/file") is union.at(b"/data/hidden") is None
    assert (tmp_path / "middle/file").exists()


def test_links_and_parents_are_resolved_inside_the_container(union):
    expected = {
        "/../../file": "/file",
        "/up": "/",
        "/up/middle/file": "ENOENT",
        "/abs/base": "/merged/base",
        "/abs/../rel": "/merged/top",
        "merged//./top": "/merged/top",
        "/file/..": "ENOTDIR",
        "/lost": "ENOENT",
        "/gone/../file": "ENOENT",
        "/loop": "ELOOP",
    }
    assert {path: resolved(union, path) for path in expected} == expected
    assert resolved(union, "/up/loop", follows=False) == "/loop"


def test_a_mount_hides_the_files_and_mounts_below_it(union, tmp_path):
    union.mount(Mount(b"/data/inner", write_layer(tmp_path / "inner", "lost")))
    assert files_of(union, b"/data") == {"/data/hidden": "base", "/data/inner/lost": "inner"}
    union.mount(Mount(b"/up/data", write_layer(tmp_path / "volume", "own inner/own out>../file")))
    assert files_of(union, b"/data") == {"/data/own": "volume", "/data/inner/own": "volume"}
    assert resolved(union, "/data/out") == resolved(union, "/data/../file") == "/file"


def test_a_mount_point_is_created_in_the_container_even_through_a_link(union, tmp_path):
    (source := tmp_path / "source").write_text("mounted")
    union.mount(Mount(b"/up/new/deep", bytes(source)))
    assert files_of(union, b"/new") == {"/new/deep": "mounted"}
    assert not any((parent / "new").exists() for parent in (tmp_path, *tmp_path.parents[:2]))
    with pytest.raises(NotADirectoryError):
        union.mount(Mount(b"/merged", bytes(source)))
