"""The resources that processes hold, for tests of leaks."""

import os
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

from knarr.ctl.local.host.processes import command_line
from knarr.linux import procfs

Footprints = dict[str, Counter[str]]
"""By program: the sums of ``footprint`` over its processes."""


def footprint(pid: int) -> Counter[str]:
    """What a process holds now, and its CPU time so far. Raises OSError if it has been reaped."""
    proc = Path(f"/proc/{pid}")
    stat = _stat(pid)
    if stat[0] == "Z":
        return Counter(processes=1)
    status = dict(line.split(":", 1) for line in (proc / "status").read_text().splitlines())
    return Counter(
        processes=1,
        threads=int(status["Threads"]),
        descriptors=len([*(proc / "fd").iterdir()]),
        mounts=len((proc / "mountinfo").read_text().splitlines()),
        memory_kib=sum(int(status.get(name, "0").split()[0]) for name in ("RssAnon", "VmSwap")),
        cpu_ms=(int(stat[11]) + int(stat[12])) * 1000 // os.sysconf("SC_CLK_TCK"),
    )


def footprints(home: Path) -> Footprints:
    """The footprints of all processes that were started with this ``HOME``, and of their descendants."""
    children = defaultdict(list)
    found = []
    for pid in procfs.pids():
        with suppress(OSError):
            children[int(_stat(pid)[1])].append(pid)
            if os.fsencode(f"HOME={home}") in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                found.append(pid)
    result: Footprints = defaultdict(Counter)
    for pid in found:  # the list grows during the loop
        found += {*children[pid]} - {*found}
        with suppress(OSError):
            result[_program(pid)].update(footprint(pid))
    return result


def _stat(pid: int) -> list[str]:
    """The fields of proc_pid_stat(5) from the third on."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def _program(pid: int) -> str:
    """Such as "control apiserver", "ctl dev", or "pod" for the supervisors of pods."""
    name = Path(f"/proc/{pid}/comm").read_text().strip().partition(":")[0]
    words = command_line(pid)
    if name != "pod" and "-m" in words:
        return " ".join(word for word in words[words.index("-m") + 1 :][:2] if word[:1].isalpha()).removeprefix(
            "knarr."
        )
    return " ".join([name, *words[2:3]]) if name == "ctl" else name
