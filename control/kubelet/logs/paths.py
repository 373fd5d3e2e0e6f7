"""The paths of pods' logs: ``pods/<namespace>_<pod>_<uid>/<container>/<attempt>.log``, and a link to each in the
sibling directory ``containers/``, named after the container and its id. Log collectors expect both in /var/log.

Several nodes may share these directories, so the files of a pod are found by its uid.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from knarr.containers.node_files import POD_LOGS
from knarr.linux.directories import remove_tree

LINKS = "containers"


def links_directory(logs: Path) -> Path:
    """Return the directory for log symlinks, such as /var/log/containers for /var/log/pods."""
    return logs.parent / LINKS


def link_name(pod: str, namespace: str, container: str, container_id: str) -> str:
    """Return the name of a container's log symlink, in the format that log collectors parse."""
    return f"{pod}_{namespace}_{container}-{container_id}.log"


def link_log(logs: Path, name: str, log: str) -> None:
    """Create a symlink to a container's log for log collectors.

    Errors are ignored, because the pod does not need the link.
    """
    link = links_directory(logs) / name
    with contextlib.suppress(OSError):
        if not link.is_symlink():
            link.parent.mkdir(parents=True, exist_ok=True)
            # Outside /var/log/pods the link is relative, so that it works wherever a collector mounts the logs.
            link.symlink_to(log if logs == Path(POD_LOGS) else os.path.relpath(log, link.parent))


def remove_logs(logs: Iterable[Path], uid: str) -> None:
    """Remove all logs of a pod, and the links to them, from each of the directories ``logs``."""
    for directory in logs:
        for pod_directory in _directories(directory, uid):
            remove_tree(pod_directory)
        _remove_links(links_directory(directory), f"_{uid}/")


def remove_log(logs: Path, log: str) -> None:
    """Remove the log of one container with its rotated files, and the link to it."""
    path = Path(log)
    with contextlib.suppress(OSError):
        for entry in path.parent.iterdir():
            if entry.name == path.name or entry.name.startswith(f"{path.name}."):
                entry.unlink(missing_ok=True)
    _remove_links(links_directory(logs), "/".join(path.parts[-3:]))


def _directories(logs: Path, uid: str) -> Iterator[Path]:
    with contextlib.suppress(FileNotFoundError):
        yield from [entry for entry in logs.iterdir() if entry.name.endswith(f"_{uid}")]


def _remove_links(links: Path, part: str) -> None:
    """Remove the links whose target path contains ``part``."""
    with contextlib.suppress(FileNotFoundError):
        for link in links.iterdir():
            with contextlib.suppress(OSError):
                if part in str(link.readlink()):
                    link.unlink()
