"""Parses mountinfo and the kernel's configuration. Pure."""

import re
from collections.abc import Iterable
from typing import NamedTuple


class FactUnavailable(Exception):
    """A fact cannot be determined; the message has the reason."""


class Mount(NamedTuple):
    """A line of mountinfo."""

    target: str
    filesystem: str
    options: frozenset[str]


def parse_mounts(mountinfo: str) -> list[Mount]:
    """All mounts. A mount that covers another one comes later. Source: proc(5), mountinfo."""
    mounts = []
    for line in mountinfo.splitlines():
        before, _, after = line.partition(" - ")
        target, options = before.split()[4:6]
        filesystem, _, super_options = after.split(" ")[:3]
        mounts.append(Mount(_unescape(target), filesystem, frozenset((*options.split(","), *super_options.split(",")))))
    return mounts


def mount_of(path: str, mounts: Iterable[Mount]) -> Mount:
    """The mount that ``path`` is on. Raises FactUnavailable."""
    above = [mount for mount in mounts if mount.target == "/" or f"{path}/".startswith(f"{mount.target}/")]
    if not above:
        raise FactUnavailable(f"{path} is not on any visible mount")
    # Among mounts with the same target, max takes the first. The caller has sorted them.
    return max(above, key=lambda mount: len(mount.target.rstrip("/")))


def _unescape(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)


def parse_config(text: str) -> dict[str, str]:
    """The options of a kernel configuration, without ``CONFIG_``. Values are y, m, or others."""
    return dict(re.findall(r"^CONFIG_(\w+)=(.*)$", text, re.MULTILINE))
