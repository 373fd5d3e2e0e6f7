"""Enforces ctl's file size limit on the files that it passes to helm or kustomize."""

import os
import stat
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from knarr.ctl.lib.errors import fail
from knarr.storage.user_files import BYTES_MAX, FileTooLarge, read_file


def require_small_file(path: Path) -> None:
    """Raise CtlError if a file is too large, or is a pipe whose size is unknown. A missing file is ignored."""
    try:
        status = path.stat()
        if stat.S_ISFIFO(status.st_mode):
            fail(f"{path} is a pipe, which cannot be checked and read again: save its content to a file")
        if status.st_size > BYTES_MAX or stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode):
            read_file(path)  # a device has no size
    except FileTooLarge as err:
        fail(str(err))
    except OSError, ValueError:
        return


def require_small_chart(chart: Path) -> None:
    """Raise CtlError if a chart archive, or any chart file that .helmignore does not exclude, is too large."""
    require_small_file(chart)
    rules = _read_rules(chart / ".helmignore")
    for parent, directories, files in os.walk(chart, followlinks=True):
        place = PurePosixPath(os.path.relpath(parent, chart))
        directories[:] = [name for name in directories if _is_entered(chart, place / name, rules)]
        for name in (name for name in files if not is_ignored(rules, place / name, is_directory=False)):
            require_small_file(Path(parent, name))


def is_ignored(rules: Sequence[str], path: PurePosixPath, is_directory: bool) -> bool:
    """Return whether .helmignore rules exclude a path. Unlike in git, ``!PATTERN`` excludes all non-matching paths."""
    for rule in rules:
        is_negated = rule.startswith("!")
        is_match = _matches(rule.removeprefix("!"), path, is_directory)
        if is_match != is_negated:
            return True
    return False


def _matches(pattern: str, path: PurePosixPath, is_directory: bool) -> bool:
    if pattern.endswith("/") and not is_directory:
        return False
    pattern = pattern.removesuffix("/").replace("[^", "[!")
    names = path.parts if "/" in pattern else [path.name]
    patterns = pattern.removeprefix("/").split("/")
    return len(names) == len(patterns) and all(map(fnmatchcase, names, patterns, strict=False))


def _is_entered(chart: Path, directory: PurePosixPath, rules: Sequence[str]) -> bool:
    target = os.path.realpath(chart / directory)
    ancestors = (os.path.realpath(chart / parent) for parent in directory.parents)
    is_cycle = (chart / directory).is_symlink() and target in ancestors
    return not is_cycle and not is_ignored(rules, directory, is_directory=True)


def _read_rules(file: Path) -> list[str]:
    require_small_file(file)
    try:
        lines = [line.strip() for line in read_file(file).decode("utf-8-sig", "replace").splitlines()]
    except OSError:
        lines = []
    return ["templates/.?*", *(line for line in lines if line and not line.startswith("#"))]
