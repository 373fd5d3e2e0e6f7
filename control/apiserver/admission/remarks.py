"""Collect the warnings about a kind and its written objects where they are found, for the answer over gRPC or HTTP."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from control.api.kind import Kind
from control.api.warnings import deprecations, warnings_of

WARNINGS_MAX = 100

_collected: ContextVar[list[str] | None] = ContextVar("warnings", default=None)


@contextmanager
def collecting(kind: Kind) -> Iterator[list[str]]:
    """A list with the warnings about ``kind``. It receives those of all writes within the block, each once."""
    warnings = deprecations(kind)
    token = _collected.set(warnings)
    try:
        yield warnings
    finally:
        _collected.reset(token)


def add(warning: str) -> None:
    """Collect a warning."""
    warnings = _collected.get()
    if warnings is not None and len(warnings) < WARNINGS_MAX and warning not in warnings:
        warnings.append(warning)


def remark(kind: Kind, new: Any, old: Any | None = None) -> None:
    """Collect the warnings about an object that is about to be stored."""
    if _collected.get() is not None:
        for text in warnings_of(kind, new, old):
            add(text)
