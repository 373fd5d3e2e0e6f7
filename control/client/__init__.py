"""The apiserver client that all components use: a typed client, informers, work queues, leader election."""

import importlib
from typing import TYPE_CHECKING, Any

from knarr.control.api import errors
from knarr.control.client.client import Client, Page, WatchEvent

if TYPE_CHECKING:
    from knarr.control.client.election import LeaderElector
    from knarr.control.client.informer import Informer
    from knarr.control.client.workqueue import WorkQueue

__all__ = ["Client", "Informer", "LeaderElector", "Page", "WatchEvent", "WorkQueue", "errors"]

_LAZY_IMPORTS = {"Informer": "informer", "LeaderElector": "election", "WorkQueue": "workqueue"}


def __getattr__(name: str) -> Any:
    """Lazily import the classes that most command-line programs do not need."""
    if name not in _LAZY_IMPORTS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_LAZY_IMPORTS[name]}"), name)
