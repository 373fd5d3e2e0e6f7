"""Enforces the rule of ``offload.compute``, which only a busy server would otherwise put to the test.

Each function first runs twice. No run may change a message that it can reach, and the second may change nothing.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from functools import partial
from types import FunctionType, MethodType
from unittest import mock

from google.protobuf.message import Message

from knarr.concurrency import offload

DEPTH, WIDTH = 6, 20
"""How far the search for a function's inputs goes."""


@contextmanager
def enforced() -> Iterator[list[str]]:
    """Yield a list that collects the violations. An exception would only become a server's response."""
    violations = []
    try_in_loop = offload._try_in_loop

    async def run_twice(function, run_in_thread):
        inputs = [*_inputs(function, DEPTH)]
        messages = [(value, _state(value)) for value in inputs if isinstance(value, Message)]
        with suppress(Exception):
            function()
        containers = [(value, _state(value)) for value in inputs if not isinstance(value, Message)]
        with suppress(Exception):
            function()
        violations.extend(
            f"{function.func.__qualname__} changes its {type(value).__name__}"
            for value, state in (*messages, *containers)
            if _state(value) != state
        )
        return await try_in_loop(function, run_in_thread)

    with mock.patch.object(offload, "_try_in_loop", run_twice):
        yield violations


def _state(value):
    return value.SerializeToString(deterministic=True) if isinstance(value, Message) else value.copy()


def _inputs(value, depth):
    """The messages and containers among a function's arguments and the variables of its closure."""
    if isinstance(value, Message | list | dict | set):
        yield value
    for part in _parts(value)[:WIDTH] if depth else ():
        yield from _inputs(part, depth - 1)


def _parts(value) -> list:
    if isinstance(value, partial):
        return [value.func, *value.args, *value.keywords.values()]
    if isinstance(value, MethodType):
        return [value.__self__]
    if isinstance(value, FunctionType):
        parts = []
        for cell in value.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                parts.append(cell.cell_contents)
        return parts
    if isinstance(value, list | tuple | dict):
        return [*(value.values() if isinstance(value, dict) else value)]
    if is_dataclass(value) and not isinstance(value, type):
        return [getattr(value, name, None) for name in value.__dataclass_fields__]
    return []
