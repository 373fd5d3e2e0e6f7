"""Parses mountinfo and the kernel's configuration. This module is pure (it does no I/O)."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.linux import procfs


class Mount(NamedTuple):
    """A line of mountinfo."""

    target: str
    filesystem: str
    options: frozenset[str]


def parse_mounts(mountinfo: str) -> list[Mount]:
    """Parse the text of /proc/PID/mountinfo, as described in proc(5), keeping the order of the mounts."""
    return [Mount(mount.target, mount.filesystem, frozenset(mount.options)) for mount in procfs.parse_mounts(mountinfo)]


def mount_of(path: str, mounts: Iterable[Mount]) -> Mount:
    """The mount that ``path`` is on. Raises FactUnavailable."""
    above = [mount for mount in mounts if mount.target == "/" or f"{path}/".startswith(f"{mount.target}/")]
    if not above:
        raise FactUnavailable(f"{path} is not on any visible mount")
    # Among mounts with the same target, max takes the first. The caller has sorted them.
    return max(above, key=lambda mount: len(mount.target.rstrip("/")))


def parse_config(text: str) -> dict[str, str]:
    """Parse a kernel config file into a dict, such as ``{"VETH": "m"}`` for the line ``CONFIG_VETH=m``."""
    return dict(re.findall(r"^CONFIG_(\w+)=(.*)$", text, re.MULTILINE))
