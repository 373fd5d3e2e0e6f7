"""Reading and writing the small files of cgroups."""
# ruff: noqa: PTH102, PTH103, PTH106, PTH110, PTH119, PTH123 -- paths may be strings, see V1

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from knarr.cri_runtime.cgroups.base import CgroupError

StrPath = str | Path


def create_cgroup(directory: StrPath) -> None:
    """Create a cgroup and any missing ancestors. It is not an error if the cgroup exists. Raises OSError."""
    try:
        os.mkdir(directory)
    except OSError:
        os.makedirs(directory, exist_ok=True)


def write(path: StrPath, *values: str) -> None:
    """Write each value to a cgroup file with a separate system call, as the kernel requires. Raises CgroupError."""
    value = values[0]
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            for value in values:
                os.write(fd, value.encode())
        finally:
            os.close(fd)
    except OSError as err:
        raise CgroupError(err.errno, f'cannot write "{value}": {err.strerror}', str(path)) from err


def read(path: StrPath) -> str:
    """Return a file's stripped text, or "" if the file cannot be read."""
    try:
        with open(path) as file:
            return file.read().strip()
    except OSError:
        return ""


def read_int(path: StrPath) -> int | None:
    """Return the integer in a file, or None if the file is missing or contains other text, such as ``max``."""
    text = read(path)
    return int(text) if text.lstrip("-").isdigit() else None


def read_table(path: StrPath) -> dict[str, int]:
    """Parse a file of ``name number`` lines."""
    rows = (line.split() for line in read(path).splitlines())
    return {row[0]: int(row[1]) for row in rows if len(row) == 2 and row[1].isdigit()}


def write_all(writes: Sequence[tuple[StrPath, str]], read_old: Callable[[StrPath], str] = read) -> None:
    """Write several cgroup files, and restore the old values if any write fails. Raises CgroupError."""
    undo: list[tuple[StrPath, str]] = []
    try:
        for path, value in writes:
            old = read_old(path)
            write(path, value)
            undo.append((path, old))
    except CgroupError:
        for path, old in reversed(undo):
            write(path, old)
        raise


def is_missing_swap_file(file: StrPath) -> bool:
    """Whether the file is a swap limit that is missing because the kernel has no swap accounting."""
    return str(file).endswith(("/memory.memsw.limit_in_bytes", "/memory.swap.max")) and not os.path.exists(file)


def ancestors(path: str) -> list[str]:
    """The cgroups above ``path``, outermost first, without the root."""
    names = path.strip("/").split("/")
    return ["/" + "/".join(names[:length]) for length in range(1, len(names))]


def remove_tree(directory: StrPath) -> bool:
    """Remove a cgroup and its descendants. Return False if any of the cgroups is still in use."""
    if _rmdir(directory):
        return True
    busy = [entry for entry in _subdirectories(directory) if not remove_tree(entry)]
    return not busy and _rmdir(directory)


def _rmdir(directory: StrPath) -> bool:
    try:
        os.rmdir(directory)
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return True


def _subdirectories(directory: StrPath) -> list[str]:
    try:
        return [entry.path for entry in os.scandir(directory) if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []


def pids_of(directory: StrPath) -> list[int]:
    """The processes in a cgroup and its descendants, which a privileged container may have created."""
    pids = [int(pid) for pid in read(f"{directory}/cgroup.procs").split()]
    for child in _subdirectories(directory):
        pids += pids_of(child)
    return pids


def subdirectory_names(directory: StrPath) -> list[str]:
    """Return the names of the direct child cgroups."""
    return sorted(os.path.basename(child) for child in _subdirectories(directory))
