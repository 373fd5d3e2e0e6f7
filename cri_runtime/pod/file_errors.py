"""Diagnose the "permission denied", "operation not permitted" and "no such file" errors in a container's log.

The log is untrusted, so paths are resolved inside the container's file system. The writable layer is not considered.
"""

import os
import posixpath
import re
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any

from knarr.cri_runtime.shim.spec import Process, Spec

Stat = Callable[[str], os.stat_result | None]
"""A function that stats an absolute path in the container, and returns None if the file does not exist."""

TAIL_BYTES = 8192
PATHS_MAX = 8
DENIED = re.compile(
    r"^(?!.*\b(bind|listen|connect|dial)\b).*(permission denied(?! (for|to) )|EACCES|AccessDenied)", re.I
)
"""Matches log lines about file permission errors, but not similar errors from sockets or databases."""
NOT_OWNER = re.compile(
    r"^(?=.*(ch(mod|own|grp)|utime|permissions|ownership|(setting|preserving) times|PermissionError))"
    r"(?=.*(not permitted|EPERM))|has wrong ownership",
    re.IGNORECASE,
)
"""Matches log lines about a failed change that only a file's owner may make, such as chmod."""
COMMAND = re.compile(r"\bch(mod|own|grp): ")
FINAL_LINES = 3
BARE_NAME = re.compile(r"\bch(?:mod|own|grp): ([\w.-]+): ", re.ASCII)
"""Matches the unquoted file name in an error from BusyBox's chmod, chown or chgrp."""
DATABASE_DENIED = re.compile(r"unable to open database file|readonly database", re.IGNORECASE)
"""Matches SQLite errors that may be caused by file permissions, but do not mention a path."""
MISSING = re.compile(r"no such file|ENOENT|cannot find|not found|unable to access", re.IGNORECASE)
PATH = re.compile(r"""(?:(?<=['"])|(?<=\s)(?=[\w.-]*[./]\w))[\w./-]{1,200}(?![\w./-])""", re.ASCII)
"""Matches a likely file path in a log line: a quoted word, or a word with a slash or an extension."""
APP_DIRECTORIES = ("/", "/app", "/code", "/src", "/srv", "/usr/src/app", "/opt/app", "/workspace", "/home/node/app")
"""The directories in which images commonly keep the application's files."""
UNKNOWN_CONTENT = ("/proc/", "/sys/", "/dev/")
READ, WRITE, SEARCH = 4, 2, 1


def explain(spec: Spec, stat_of: Stat) -> dict[str, Any]:
    """Find files mentioned in a container's log that it may not access, or that are in another directory."""
    lines = last_lines(spec.get("log_path", ""))
    process = spec["process"]
    paths = _paths(lines, DENIED)
    if any(map(DATABASE_DENIED.search, lines)):
        paths = paths + _data_directories(spec)
    denied = []
    if not spec.get("userns"):
        denied += [_denied(process, path, stat_of) for path in paths]
        denied += [_not_owned(process, path, stat_of) for path in _paths(_without_ignored(lines), NOT_OWNER)]
    misplaced = [_misplaced(process["cwd"], path, stat_of) for path in _paths(lines, MISSING)]
    return {"denied_files": [*filter(None, denied)], "misplaced_files": [*filter(None, misplaced)]}


def _without_ignored(lines: list[str]) -> list[str]:
    """Drop the errors of commands such as chmod unless they end the log, because entrypoints often ignore them."""
    return [line for age, line in enumerate(lines) if age < FINAL_LINES or not COMMAND.search(line)]


def _data_directories(spec: Spec) -> list[str]:
    """Where a program probably keeps its data: in its writable volumes, or else in its working directory."""
    volumes = [mount["target"] for mount in spec["mounts"] if not mount["readonly"] and Path(mount["source"]).is_dir()]
    return [path for path in volumes if not path.startswith(UNKNOWN_CONTENT)][:PATHS_MAX] or [spec["process"]["cwd"]]


def last_lines(log_path: str) -> list[str]:
    """The last messages of a CRI log, the newest first."""
    with suppress(OSError), Path(log_path).open("rb") as log:
        log.seek(max(log.seek(0, os.SEEK_END) - TAIL_BYTES, 0))
        return [f" {line.split(' ', 3)[-1]}" for line in log.read(TAIL_BYTES).decode(errors="replace").splitlines()][
            ::-1
        ]
    return []


def _paths(lines: list[str], error: re.Pattern[str]) -> list[str]:
    """Extract the last path from each line that matches ``error``. Earlier paths usually refer to the program."""
    candidates = (BARE_NAME.findall(line) or PATH.findall(line) for line in lines if error.search(line))
    paths = ("." if words[-1] == "." else words[-1].rstrip(".") for words in candidates if words)
    return [*dict.fromkeys(filter(None, paths))][:PATHS_MAX]


def _denied(process: Process, name: str, stat_of: Stat) -> dict[str, Any] | None:
    """Describe the first permission that the process lacks to access a file, or return None if none is found."""
    path = posixpath.normpath(posixpath.join(process["cwd"], name))
    if process["uid"] == 0 or path.startswith(UNKNOWN_CONTENT):
        return None
    for where, status, permission, action in _requirements(path, stat_of):
        is_member = status.st_gid in (process["gid"], *process["groups"])
        if status.st_uid == process["uid"]:
            granted = status.st_mode >> 6
        elif is_member:
            granted = status.st_mode >> 3
        else:
            granted = status.st_mode
        if not granted & permission:
            return _describe(process, action, where, status)
    return None


def _not_owned(process: Process, name: str, stat_of: Stat) -> dict[str, Any] | None:
    """Describe a file whose attributes the process may not change because another user owns it, or return None."""
    path = posixpath.normpath(posixpath.join(process["cwd"], name))
    if process["uid"] == 0 or path.startswith(UNKNOWN_CONTENT):
        return None
    status = stat_of(path)
    if status is None or status.st_uid == process["uid"]:
        return None
    return _describe(process, "change the attributes of", path, status)


def _describe(process: Process, action: str, path: str, status: os.stat_result) -> dict[str, Any]:
    facts = {"owner": status.st_uid, "group": status.st_gid, "mode": stat.S_IMODE(status.st_mode)}
    return {"path": path, "action": action, "user": process["uid"], **facts}


def _requirements(path: str, stat_of: Stat) -> Iterator[tuple[str, os.stat_result, int, str]]:
    """Yield (path, stat result, permission bit, action) for each permission check needed to access ``path``."""
    parts = [*map(str, reversed(PurePosixPath(path).parents)), path]
    if not (existing := [(part, found) for part in parts if (found := stat_of(part)) is not None]):
        return
    *parents, (last, status) = existing
    yield from ((part, parent, SEARCH, "enter") for part, parent in parents if part != "/")
    if last == path:
        yield last, status, READ, "read"
    yield last, status, WRITE, "create files in" if stat.S_ISDIR(status.st_mode) else "write"


def _misplaced(working_dir: str, path: str, stat_of: Stat) -> dict[str, Any] | None:
    """Search the usual application directories for a file that is missing from the working directory."""
    name = posixpath.relpath(posixpath.join(working_dir, path), working_dir)
    if name.startswith("..") or stat_of(posixpath.join(working_dir, name)) is not None:
        return None
    for directory in APP_DIRECTORIES:
        if (status := stat_of(posixpath.join(directory, name))) is not None and stat.S_ISREG(status.st_mode):
            return {"name": name, "working_dir": working_dir, "directory": directory}
    return None
