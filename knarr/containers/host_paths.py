"""Finds a substitute for a hostPath that a rootless cluster may not create, such as /mnt/data.

Manifests for minikube and kind use such paths, because there they are on the node. The substitutes are in one directory
of the cluster, which all its nodes on this host share, just as they share the host's paths.

A substitute replaces the topmost missing directory of a path. If the host has only /mnt, then /mnt/data/db is stored in
``mnt+data/db``. A volume for /mnt/data therefore contains that directory, while /mnt remains the host's.
"""

import os
from pathlib import Path
from urllib.parse import quote

_NEVER_REPLACED = ("/dev", "/proc", "/sys", "/run", "/var/run", "/media")
"""A missing path in these directories is a device, a socket or an unplugged disk, and must remain an error."""
_ROOT_HOME = Path("/root")


def find_substitute(path: Path, directory: Path) -> Path | None:
    """Return the existing substitute that a volume must use for ``path``, or None.

    If the host has gained the path meanwhile, the host's path is used, unless only the substitute contains data.
    """
    substitute = _existing(path, directory)
    if substitute and os.path.lexists(path) and (_has_data(path) or not _has_data(substitute)):
        return None
    return substitute


def plan_substitute(path: Path, directory: Path) -> Path | None:
    """Return where to create a substitute for ``path``, or None if the path must not or need not be replaced."""
    if os.path.lexists(path) or not _is_replaceable(path):
        return None
    for parent in reversed(path.parents):
        if substitute := find_substitute(parent, directory):
            return substitute / path.relative_to(parent)
    top = find_forbidden(path)
    return _below(top, path, directory) if top else None


def find_forbidden(path: Path) -> Path | None:
    """Return the topmost missing part of ``path`` if this process may not create it, and a substitute is allowed."""
    if os.path.lexists(path) or not _is_replaceable(path):
        return None
    top = next(item for item in (path, *path.parents) if os.path.lexists(item.parent))
    # A directory that cannot be searched may contain the path, and an empty substitute would hide its data.
    may_exist = not os.access(top.parent, os.X_OK) and top.parent != _ROOT_HOME
    if may_exist or os.access(top.parent, os.W_OK):
        return None
    return top


def describe_substitute(path: Path, directory: Path) -> str:
    """Return a message that says where the data of ``path`` is, or an empty string if all of it is at that path."""
    if substitute := find_substitute(path, directory):
        return (
            f"The hostPath {path} could not be created without root, so its data is in {substitute}. "
            "'ctl down --purge' deletes it."
        )
    unused = _existing(path, directory)
    if unused and _has_data(unused):
        return f"The hostPath {path} now exists on this host, so its earlier data in {unused} is no longer used."
    return ""


def _is_replaceable(path: Path) -> bool:
    return path.is_absolute() and ".." not in path.parts and not any(map(path.is_relative_to, _NEVER_REPLACED))


def _existing(path: Path, directory: Path) -> Path | None:
    if not _is_replaceable(path):
        return None
    candidates = (_below(top, path, directory) for top in (path, *path.parents) if top.name)
    return next(filter(os.path.lexists, candidates), None)


def _below(top: Path, path: Path, directory: Path) -> Path:
    """Return the location of ``path`` within the substitute for ``top``."""
    return directory / "+".join(map(quote, top.parts[1:])) / path.relative_to(top)


def _has_data(path: Path) -> bool:
    try:
        return any(path.iterdir()) if path.is_dir() else path.stat().st_size > 0
    except OSError:  # a database has made its directory private
        return True
