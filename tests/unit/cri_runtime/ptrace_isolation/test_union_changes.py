"""Each change of a writable layer is atomic: for a reader, after a kill, and if a system call fails."""

import errno
import itertools
import os
import stat
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from knarr.cri_runtime.ptrace_isolation.union import Mount, Union
from knarr.cri_runtime.ptrace_isolation.workspace import RENAME_EXCHANGE, Workspace

CHANGING = {"mkdir", "mknod", "symlink", "link", "rename", "unlink", "rmdir", "sendfile", "setxattr", "chmod", "fsync"}
IMAGE = ("file", "edited", "gone", "dir/file", "emptied/file", "removed/file", "replaced/file")


class Tree:
    """An image with a writable layer in which several of its files have been changed or deleted."""

    def __init__(self, top: Path) -> None:
        self.top = top
        for name in ("upper", "work"):
            (top / name).mkdir(parents=True)
        for name in IMAGE:
            (path := top / "lower" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"the image's {name}")
            path.chmod(0o640)
        self.union = self.reopened()
        Path(os.fsdecode(self.union.writable(self.at("edited")).upper)).write_text("edited")
        for name in ("gone", "emptied/file", "removed/file", "removed", "replaced/file", "replaced"):
            self.remove(name)
        for name in ("replaced", "own"):
            self.mkdir(name)
            self.write(f"{name}/new")

    def reopened(self) -> Union:
        top = bytes(self.top)
        return Union(Mount(b"", top + b"/upper", (top + b"/lower",), workspace=Workspace(top + b"/work", True)))

    def at(self, path: str):
        return self.union.at(f"/{path}".rstrip("/").encode())

    def entry(self, path: str):
        directory, _, name = path.rpartition("/")
        return self.at(directory), name.encode()

    def remove(self, path: str) -> None:
        self.union.remove(*self.entry(path), self.at(path))

    def mkdir(self, path: str) -> None:
        with self.union.creating(*self.entry(path), has_steps=True) as host:
            Path(host.decode()).mkdir(0o700)
            Path(host.decode()).chmod(0o750)

    def write(self, path: str) -> None:
        with self.union.creating(*self.entry(path), has_steps=True) as host:
            Path(os.fsdecode(host)).write_text(f"new {path}")
            Path(host.decode()).chmod(0o604)

    def rename(self, old: str, new: str, flags: int = 0) -> None:
        self.union.rename(self.entry(old)[0], self.at(old), *self.entry(new), self.at(new), flags)

    def view(self) -> dict:
        """Return the mode and the text of each file, as a process that has no state from earlier would see them."""
        union, files = self.reopened(), {}
        pending = [union.at(b"")]
        while pending:
            node = pending.pop()
            is_directory = stat.S_ISDIR(node.st.st_mode)
            files[node.path.decode()] = node.st.st_mode, is_directory or Path(os.fsdecode(node.host)).read_text()
            if is_directory:
                pending += filter(None, (union.child(node, name) for name in union.entries(node)))
        return files


CHANGES = {
    "copy a file": lambda tree: tree.union.writable(tree.at("dir/file")),
    "create a file": lambda tree: tree.write("dir/new"),
    "create a deleted file": lambda tree: tree.write("gone"),
    "create a deleted directory": lambda tree: tree.mkdir("removed"),
    "remove a file": lambda tree: tree.remove("dir/file"),
    "remove an edited file": lambda tree: tree.remove("edited"),
    "remove an emptied directory": lambda tree: tree.remove("emptied"),
    "rename a file": lambda tree: tree.rename("file", "dir/moved"),
    "rename over a file": lambda tree: tree.rename("edited", "file"),
    "rename over a deleted file": lambda tree: tree.rename("own/new", "gone"),
    "rename over a deleted directory": lambda tree: tree.rename("own", "removed"),
    "rename over an emptied directory": lambda tree: tree.rename("own", "emptied"),
    "rename a replaced directory": lambda tree: tree.rename("replaced", "dir/moved"),
    "exchange two files": lambda tree: tree.rename("file", "edited", RENAME_EXCHANGE),
}


@contextmanager
def before_each_step(action):
    """Call ``action`` before each system call that changes a file. An error that it raises fails that call."""

    def on_event(frame, event, function):
        is_raw = event == "call" and frame.f_code.co_name == "syscall"
        if is_raw or (event == "c_call" and function.__module__ == "posix" and function.__name__ in CHANGING):
            action()

    sys.setprofile(on_event)
    try:
        yield
    finally:
        sys.setprofile(None)


def assert_between(view: dict, before: dict, after: dict) -> None:
    """Each name has its old or its new file, and no file that the change keeps is missing."""
    for path in view.keys() | before.keys() | after.keys():
        assert view.get(path) in (before.get(path), after.get(path)), path
    assert set(before.values()) & set(after.values()) <= set(view.values())


@pytest.mark.parametrize("name", CHANGES)
def test_a_reader_or_a_crash_finds_the_old_or_the_new_file(name, tmp_path):
    tree = Tree(tmp_path)
    before, views = tree.view(), []
    with before_each_step(lambda: views.append(tree.view())):
        CHANGES[name](tree)
    after = tree.view()
    assert views and (after != before) == (name != "copy a file")
    for view in views:
        assert_between(view, before, after)
    assert not any((tmp_path / "work").iterdir())


@pytest.mark.parametrize("name", CHANGES)
def test_a_failing_call_damages_nothing(name, tmp_path):
    tree = Tree(tmp_path / "whole")
    before = tree.view()
    CHANGES[name](tree)
    after = tree.view()
    for failing in itertools.count():
        tree, steps = Tree(tmp_path / str(failing)), itertools.count()

        def fail(steps=steps, failing=failing):
            if next(steps) == failing:
                raise OSError(errno.ENOSPC, "the disk is full")

        with suppress(OSError), before_each_step(fail):
            CHANGES[name](tree)
        assert_between(tree.view(), before, after)
        if next(steps) <= failing:
            break
    assert failing


def test_a_copy_is_on_disk_before_it_replaces_the_original(tmp_path, monkeypatch):
    tree, synced = Tree(tmp_path), []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd).st_size, tree.at("file").in_upper)))
    tree.union.writable(tree.at("file"))
    assert synced == [(len("the image's file"), False)]


def test_a_copy_keeps_holes_and_gets_no_data_if_it_is_about_to_be_emptied(tmp_path):
    tree = Tree(tmp_path)
    with (tmp_path / "lower/file").open("ab") as file:
        file.truncate(8 << 20)
        file.write(b"tail")
    assert tree.union.writable(tree.at("file")).st.st_blocks * 512 < 1 << 20
    assert (tmp_path / "upper/file").read_bytes() == (tmp_path / "lower/file").read_bytes()
    os.utime(tmp_path / "lower/dir/file", (0, 0))
    emptied = tree.union.writable(tree.at("dir/file"), is_emptied=True).st
    assert (emptied.st_size, emptied.st_mode, emptied.st_mtime > 0) == (0, stat.S_IFREG | 0o640, True)
