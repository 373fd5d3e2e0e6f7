"""Translates resource limits to the files and values of cgroup v1 and v2.

A zero or empty value means that the limit is not set. The formulas come from the kernel's
Documentation/admin-guide/cgroup-v{1,2} and from youki's ``libcgroups``. This module is pure (it does no I/O).
"""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace

from knarr.linux.cpu_weight import SHARES_MAX, SHARES_MIN, WEIGHT_MAX, WEIGHT_MIN, pod_weight_of

CPU_PERIOD_US = 100_000


@dataclass(frozen=True)
class DeviceRule:
    """A rule that allows access to devices, such as ``c 10:* rw``.

    ``kind`` is "c" (character), "b" (block) or "a" (all). A major or minor number of None matches any number.
    """

    kind: str
    major: int | None
    minor: int | None
    access: str

    @classmethod
    def parse(cls, text: str) -> DeviceRule:
        """Parse a rule in cgroup v1 syntax, such as ``c 10:* rw``. Raises ValueError."""
        match = re.fullmatch(r"([abc]) ([0-9]{1,9}|\*):([0-9]{1,9}|\*) ([rwm]{1,3})", text)
        if not match:
            raise ValueError(f"invalid device cgroup rule format: '{text}'")
        major, minor = (None if number == "*" else int(number) for number in (match[2], match[3]))
        access = "".join(letter for letter in "rwm" if letter in match[4])
        return cls(match[1], major, minor, access)

    def __str__(self) -> str:
        numbers = ["*" if number is None else str(number) for number in (self.major, self.minor)]
        return f"{self.kind} {':'.join(numbers)} {self.access}"


@dataclass(frozen=True)
class Limits:
    """The resource limits of one cgroup. If ``devices`` is None, all devices are allowed."""

    cpu_shares: int = 0
    cpu_period_us: int = 0
    cpu_quota_us: int = 0
    memory_bytes: int = 0
    swap_bytes: int = 0
    """The combined limit for memory and swap, as in CRI."""
    cpuset_cpus: str = ""
    cpuset_mems: str = ""
    pids: int = 0
    hugepage_bytes: Mapping[str, int] = field(default_factory=dict)
    """The huge page limits by page size, such as "2MB".

    Reservations are limited too, so that exceeding a limit makes mmap fail instead of killing the process.
    """
    unified: Mapping[str, str] = field(default_factory=dict)
    """Raw cgroup v2 settings, as file names and values."""
    devices: tuple[DeviceRule, ...] | None = None
    in_all_hierarchies: bool = False
    """Whether to create the cgroup in every v1 hierarchy.

    This is slower, but containers that create cgroups need it.
    """
    is_pod: bool = False
    """Whether the cgroup belongs to a whole pod. Pods use a different formula for CPU weights."""

    def merged(self, change: Limits) -> Limits:
        """Return a copy of these limits, overridden by the nonzero fields of ``change``."""
        overrides = {f.name: getattr(change, f.name) for f in fields(change) if getattr(change, f.name)}
        return replace(self, **overrides)


def weight_of(shares: int) -> int:
    """Convert cgroup v1 cpu.shares to cgroup v2 cpu.weight with runc's formula, which preserves the default value."""
    if shares <= SHARES_MIN:
        return WEIGHT_MIN
    if shares >= SHARES_MAX:
        return WEIGHT_MAX
    bits = math.log2(shares)
    return math.ceil(math.pow(10, (bits * bits + 125 * bits) / 612 - 7 / 34))


Writes = list[tuple[str, str, str]]
"""A list of (controller, file, value) writes, in an order that is valid when limits are lowered."""


def v1_writes(limits: Limits) -> Writes:
    """Return the file writes that apply the limits in cgroup v1."""
    writes: Writes = []
    if limits.cpu_shares:
        writes.append(("cpu", "cpu.shares", str(max(limits.cpu_shares, SHARES_MIN))))
    if limits.cpu_quota_us:
        writes.append(("cpu", "cpu.cfs_period_us", str(limits.cpu_period_us or CPU_PERIOD_US)))
        writes.append(("cpu", "cpu.cfs_quota_us", str(limits.cpu_quota_us)))
    if limits.memory_bytes:
        writes.append(("memory", "memory.limit_in_bytes", str(limits.memory_bytes)))
    if limits.swap_bytes:
        writes.append(("memory", "memory.memsw.limit_in_bytes", str(limits.swap_bytes)))
    if limits.cpuset_cpus:
        writes.append(("cpuset", "cpuset.cpus", limits.cpuset_cpus))
    if limits.cpuset_mems:
        writes.append(("cpuset", "cpuset.mems", limits.cpuset_mems))
    pids = str(limits.pids or limits.unified.get("pids.max", ""))
    if pids:
        writes.append(("pids", "pids.max", pids))
    for size, limit in limits.hugepage_bytes.items():
        writes.append(("hugetlb", f"hugetlb.{size}.limit_in_bytes", str(limit)))
        writes.append(("hugetlb", f"hugetlb.{size}.rsvd.limit_in_bytes", str(limit)))
    if limits.devices is not None:
        writes.append(("devices", "devices.deny", "a"))
        writes += [("devices", "devices.allow", str(rule)) for rule in limits.devices]
    return writes


def v2_writes(limits: Limits) -> Writes:
    """Return the file writes that apply the limits in cgroup v2.

    Device rules are omitted, because v2 uses eBPF for them.
    """
    writes: Writes = []
    if limits.cpu_shares:
        convert = pod_weight_of if limits.is_pod else weight_of
        writes.append(("cpu", "cpu.weight", str(convert(limits.cpu_shares))))
    if limits.cpu_quota_us:
        quota = "max" if limits.cpu_quota_us < 0 else str(limits.cpu_quota_us)
        writes.append(("cpu", "cpu.max", f"{quota} {limits.cpu_period_us or CPU_PERIOD_US}"))
    if limits.memory_bytes:
        writes.append(("memory", "memory.max", _or_max(limits.memory_bytes)))
    if limits.swap_bytes:
        # A total below the memory's limit gives a negative number. The kernel refuses that, as v1 refuses such a total.
        swap = "max" if limits.swap_bytes < 0 else str(limits.swap_bytes - max(limits.memory_bytes, 0))
        writes.append(("memory", "memory.swap.max", swap))
    if limits.cpuset_cpus:
        writes.append(("cpuset", "cpuset.cpus", limits.cpuset_cpus))
    if limits.cpuset_mems:
        writes.append(("cpuset", "cpuset.mems", limits.cpuset_mems))
    if limits.pids:
        writes.append(("pids", "pids.max", str(limits.pids)))
    for size, limit in limits.hugepage_bytes.items():
        writes.append(("hugetlb", f"hugetlb.{size}.max", str(limit)))
        writes.append(("hugetlb", f"hugetlb.{size}.rsvd.max", str(limit)))
    writes += [(name.split(".")[0], name, value) for name, value in limits.unified.items()]
    return writes


def _or_max(value: int) -> str:
    return "max" if value < 0 else str(value)
