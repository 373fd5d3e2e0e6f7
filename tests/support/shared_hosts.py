"""Lets consecutive test files use one host, so that they start a cluster and create their images only once.

Files share a host if they have the same ``xdist_group``, which makes one worker run them in a row. Their tests must use
their own namespaces and ports. Tests with the marker ``long`` take over no host from another file.
"""

from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager, ExitStack
from typing import Any

import pytest

_stack = ExitStack()
_hosts: dict[Hashable, Any] = {}


def acquire[T](variant: Hashable, create: Callable[[], AbstractContextManager[T]]) -> T:
    """The current host if it is of this variant, or else a new one that replaces it. It lasts until ``release``."""
    if variant not in _hosts:
        release()
        _hosts[variant] = _stack.enter_context(create())
    return _hosts[variant]


def release() -> None:
    """Remove the current host, if there is one."""
    _hosts.clear()
    _stack.close()


def is_passed_on(item: pytest.Item, next_item: pytest.Item | None) -> bool:
    """Whether the host of a test stays for the next test."""
    if next_item is None:
        return False
    if next_item.path == item.path:
        return True
    group = item.get_closest_marker("xdist_group")
    is_same_group = group is not None and group == next_item.get_closest_marker("xdist_group")
    return is_same_group and next_item.get_closest_marker("long") is None
