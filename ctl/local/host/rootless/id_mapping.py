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

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.linux import procfs

Ranges = list[tuple[int, int]]
"""The first ID on the host and the number of IDs, for each range."""
NSSWITCH = Path("/etc/nsswitch.conf")
LOOKUP_TIMEOUT_S = 30
REMEDY = (
    "ask an administrator to install newuidmap (package uidmap or shadow-utils) and add you to /etc/subuid and subgid"
)


def ranges_in(text: str, names: Collection[str]) -> Ranges:
    """The ranges that a file such as /etc/subuid grants to a user with these names, without overlaps."""
    ranges: Ranges = []
    for fields in (line.strip().split(":") for line in text.splitlines()):
        if len(fields) == 3 and fields[0] in names and fields[1].isdecimal() and fields[2].isdecimal():
            first = int(fields[1])
            count = int(fields[2])
            if count and not any(first < other + length and other < first + count for other, length in ranges):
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
    name = str(os.geteuid())
    with suppress(KeyError):
        name = pwd.getpwuid(os.geteuid()).pw_name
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


def remedy() -> str:
    """Return instructions that tell the user how to get subordinate IDs."""
    if not (service := directory_service()):
        return REMEDY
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
