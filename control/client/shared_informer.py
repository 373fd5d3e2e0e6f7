"""An informer for handlers of several controllers: a failure in one handler does not affect the others."""

import logging
from typing import Any, TypeVar

from google.protobuf.message import Message

from control.api import meta
from control.client.informer import Handler, Informer
from control.client.watchdog import CpuTimeLimit

log = logging.getLogger(__name__)

T = TypeVar("T", bound=Message)


class SharedInformer(Informer[T]):
    """Logs the exception when a handler fails, interrupts a handler that does not return, and continues."""

    def _call_handler(self, handler: Handler, old: Any | None, new: Any | None) -> None:
        try:
            with CpuTimeLimit():
                handler(old, new)
        except Exception:  # any exception: a failure in one controller must not stop the others
            name = getattr(handler, "__qualname__", repr(handler))
            obj = new if new is not None else old
            fields = {"kind": type(obj).__name__, "object": meta.key(obj), "handler": name}
            log.exception("informer handler failed", extra=fields)
