"""The user and group IDs of a rootless cluster. Source: user_namespaces(7), subuid(5), newuidmap(1).

The user's own ID becomes 0. The ranges that an administrator has granted follow from 1. They are in /etc/subuid and
/etc/subgid, or in the directory service that /etc/nsswitch.conf names for ``subid``.
"""

import os
import pwd
import re
import shlex
import shutil
import subprocess
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.linux import procfs

Ranges = list[tuple[int, int]]
"""A list of subordinate ID ranges, each given as its first ID on the host and its length."""
NSSWITCH = Path("/etc/nsswitch.conf")
LOOKUP_TIMEOUT_S = 30
FIRST_ID = 100_000
RANGE_LENGTH = 65_536
"""The number of subordinate IDs that useradd grants to a user by default. The first range starts at FIRST_ID."""


def ranges_in(text: str, names: Collection[str]) -> Ranges:
    """The ranges that a file such as /etc/subuid grants to a user with these names, without overlaps."""
    ranges: Ranges = []
    for fields in (line.strip().split(":") for line in text.splitlines()):
        if len(fields) == 3 and fields[0] in names and fields[1].isdecimal() and fields[2].isdecimal():
            first = int(fields[1])
            count = int(fields[2])
            if count and not _overlaps(first, count, ranges):
                ranges.append((first, count))
    return ranges


def mapping(own: int, ranges: Ranges) -> list[int]:
    """Return the arguments for newuidmap that map ``own`` to 0, and the subordinate ranges to IDs from 1 up."""
    numbers = [0, own, 1]
    inside = 1
    for first, count in ranges:
        numbers += [inside, first, count]
        inside += count
    return numbers


def subordinate_ranges() -> dict[str, Ranges]:
    """Return the user's subordinate ID ranges under the keys "uid" and "gid".

    The result is empty if either kind is missing, or if newuidmap or newgidmap cannot be used.
    """
    if procfs.status("self").get("NoNewPrivs") == "1":
        return {}
    name = _name_of(os.geteuid())
    try:
        ranges = {kind: granted_ranges(kind, name) for kind in ("uid", "gid")}
    except OSError:
        return {}
    return ranges if all(ranges[kind] and shutil.which(f"new{kind}map") for kind in ranges) else {}


def directory_service() -> str:
    """Return the NSS service that provides subordinate IDs, such as ``sss``, or "" if they come from files."""
    with suppress(OSError):
        if match := re.search(
            r"^subid:[ \t]*(\w+)", NSSWITCH.read_text(errors="replace"), re.MULTILINE | re.IGNORECASE
        ):
            return "" if match[1] == "files" else match[1]
    return ""


def granted_ranges(kind: str, name: str) -> Ranges:
    """Return the user's subordinate ID ranges. ``kind`` is "uid" or "gid". Raises OSError, LocalClusterError."""
    if not (service := directory_service()) or not shutil.which("getsubids"):
        return ranges_in(Path(f"/etc/sub{kind}").read_text(errors="replace"), {name, str(os.geteuid())})
    argv = ["getsubids", *(["-g"] if kind == "gid" else []), name]
    try:
        output = subprocess.run(argv, capture_output=True, timeout=LOOKUP_TIMEOUT_S, check=False).stdout
    except subprocess.TimeoutExpired:
        raise LocalClusterError(
            f"the directory service {service} does not respond: check '{shlex.join(argv)}'"
        ) from None
    rows = re.findall(r"^\d+: .* (\d+) (\d+)$", output.decode(errors="replace"), re.MULTILINE)  # 0: NAME FIRST COUNT
    return ranges_in("\n".join(f":{first}:{count}" for first, count in rows), {""})


def _name_of(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def grant_command(name: str, uid: int, files: dict[str, str], lost: dict[str, Ranges]) -> str:
    """Return the command that grants subordinate IDs to a user, or "" if the user already has them.

    ``files`` holds the text of /etc/subuid and /etc/subgid under the keys "uid" and "gid". The command grants the
    ranges in ``lost``, which the user had before, unless someone else has them now. Otherwise it grants a free range.
    """
    options = []
    for kind, text in files.items():
        if ranges_in(text, {name, str(uid)}):
            continue
        taken = [(int(first), int(count)) for first, count in re.findall(r":(\d+):(\d+)\s*$", text, re.MULTILINE)]
        taken.append((uid, 1))
        ranges = lost.get(kind)
        if not ranges or any(_overlaps(first, count, taken) for first, count in ranges):
            start = max(FIRST_ID, *(first + count for first, count in taken))
            ranges = [(start, RANGE_LENGTH)]
        options += [f"--add-sub{kind}s {first}-{first + count - 1}" for first, count in ranges]
    return f"sudo usermod {' '.join(options)} {shlex.quote(name)}" if options else ""


def _overlaps(first: int, count: int, ranges: Ranges) -> bool:
    return any(first < other + length and other < first + count for other, length in ranges)


def remedy(lost: dict[str, Ranges] | None = None) -> str:
    """Return instructions that tell the user how to get subordinate IDs, or how to get the ``lost`` ones back."""
    if not (service := directory_service()):
        files = dict.fromkeys(("uid", "gid"), "")
        for kind in files:
            with suppress(OSError):
                files[kind] = Path(f"/etc/sub{kind}").read_text(errors="replace")
        uid = rootless_user()
        command = grant_command(_name_of(uid), uid, files, lost or {})
        grant = f"add IDs to /etc/subuid with '{command}'" if command else "check your IDs in /etc/subuid"
        return f"install newuidmap (package uidmap or shadow-utils), {grant}, and run 'ctl down' and 'ctl up'"
    return (
        "ask an administrator to install newuidmap and getsubids (package uidmap or shadow-utils-subid) and to grant "
        f"you subordinate IDs in the directory service {service}"
    )


def write_maps(pid: int, ranges: dict[str, Ranges]) -> None:
    """Write the UID and GID maps for the user namespace of ``pid``. Raises LocalClusterError, OSError."""
    if not ranges:
        Path(f"/proc/{pid}/setgroups").write_text("deny")  # the kernel's condition for a map without newgidmap
    for kind, own in (("uid", os.geteuid()), ("gid", os.getegid())):
        numbers = [str(number) for number in mapping(own, ranges.get(kind, []))]
        if not ranges:
            Path(f"/proc/{pid}/{kind}_map").write_text(" ".join(numbers))
            continue
        result = subprocess.run([f"new{kind}map", str(pid), *numbers], capture_output=True, text=True, check=False)
        if result.returncode:
            raise LocalClusterError(
                f"new{kind}map refuses your ids in /etc/sub{kind} ({result.stderr.strip()}): correct that file; in a "
                f"container, give the program 'setcap cap_set{kind}=ep' instead of its setuid bit"
            )
