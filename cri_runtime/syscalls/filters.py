"""Turns the table of system calls into seccomp rules. This module is pure (it does no I/O)."""

from collections.abc import Iterator, Mapping

from knarr.cri_runtime.linux.bpf import Arg, Op, Rule
from knarr.cri_runtime.syscalls.table import Call
from knarr.cri_runtime.syscalls.walk import INT


def equals(index: int, value: int, mask: int = INT) -> Arg:
    """Return a filter condition that is met if argument number ``index``, masked with ``mask``, equals ``value``."""
    return Arg(index, Op.MASKED_EQ, mask, value)


def rules_for(calls: Mapping[str, Call], action: int) -> Iterator[Rule]:
    """Yield the rules that intercept ``calls`` with a seccomp action."""
    yield Rule(tuple(name for name, call in calls.items() if not call.when), action)
    for name, call in calls.items():
        for tests in call.when:
            conditions = (Arg(at, Op.NE, 0) if value is None else equals(at, value, mask) for at, value, mask in tests)
            yield Rule((name,), action, tuple(conditions))
