"""Score a node's use of CPU and memory, like kube-scheduler 1.37. This module is pure (it does no I/O)."""

from functools import lru_cache

from knarr.control.api.pods.resources import Amounts

Pair = tuple[int, int]
"""Millicores of CPU, and bytes of memory."""


def cpu_and_memory(amounts: Amounts) -> Pair:
    """Return the two resources that are scored."""
    return amounts.get("cpu", 0), amounts.get("memory", 0)


class Usage:
    """An immutable summary of a node's CPU and memory. ``expected`` includes defaults for missing requests."""

    def __init__(self, allocatable: Pair, requested: Pair, expected: Pair) -> None:
        self._cpu, self._memory = allocatable
        self._requested_cpu, self._requested_memory = requested
        self._free_cpu = self._cpu - expected[0]
        self._free_memory = self._memory - expected[1]
        self._has_both = all(allocatable)
        self._balance = self._balance_with(0, 0)

    def free_score(self, cpu: int, memory: int) -> int:
        """Return the mean percentage of CPU and memory that is free once a pod with these requests is added."""
        total = 0
        if self._free_cpu > cpu:
            total += 100 * (self._free_cpu - cpu) // self._cpu
        if self._free_memory > memory:
            total += 100 * (self._free_memory - memory) // self._memory
        return total // 2 if self._has_both else total

    def balance_score(self, cpu: int, memory: int) -> int:
        """Return 75 if a pod with these requests leaves the balance as it is, and otherwise from 50 to 100."""
        return 75 + (self._balance_with(cpu, memory) - self._balance) // 2

    def _balance_with(self, cpu: int, memory: int) -> int:
        if not self._has_both:
            return 100
        cpu_share = (self._requested_cpu + cpu) / self._cpu
        memory_share = (self._requested_memory + memory) / self._memory
        gap = (cpu_share if cpu_share < 1.0 else 1.0) - (memory_share if memory_share < 1.0 else 1.0)
        return int((1.0 - abs(gap) / 2.0) * 100.0)


@lru_cache(1024)
def usage_of(allocatable: Pair, requested: Pair, expected: Pair) -> Usage:
    """Return the same object for nodes with equal figures, so that they are scored only once."""
    return Usage(allocatable, requested, expected)


NO_USAGE = usage_of((0, 0), (0, 0), (0, 0))
