"""An informer that several controllers share. A failure in one handler does not affect the other handlers."""

import logging

from knarr.control.api import errors, meta
from knarr.control.api.kinds import by_class
from knarr.control.api.meta import ApiObject
from knarr.control.client.informer import Handler, Informer, latest
from knarr.control.client.watchdog import CpuTimeLimit

log = logging.getLogger(__name__)


class SharedInformer[T: ApiObject](Informer[T]):
    """An Informer that logs failing handlers, interrupts handlers that run too long, and then continues."""

    def _log(self, err: errors.ApiError, backoff_s: float) -> None:
        kind = by_class(self._cls)
        if isinstance(err, errors.NotFound) and kind is not None and kind.native:
            # An older API server does not serve this kind. Treat the list as empty, so that controllers can start.
            self._synced.set()
        else:
            super()._log(err, backoff_s)

    def _call_handler(self, handler: Handler, old: T | None, new: T | None) -> None:
        try:
            with CpuTimeLimit():
                handler(old, new)
        except Exception:  # any exception: a failure in one controller must not stop the others
            name = getattr(handler, "__qualname__", repr(handler))
            obj = latest(old, new)
            fields = {"kind": type(obj).__name__, "object": meta.key(obj), "handler": name}
            log.exception("informer handler failed", extra=fields)
