"""Collects warnings during a request, to be returned with the gRPC or HTTP response."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from knarr.control.api import errors
from knarr.control.api.admission.warnings import deprecations, warnings_of
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.kind import Kind
from knarr.control.api.meta import ApiObject
from knarr.control.api.support.check import Finding, find_unsupported

WARNINGS_MAX = 100

_collected: ContextVar[list[str] | None] = ContextVar("warnings", default=None)


@contextmanager
def collect_warnings(kind: Kind) -> Iterator[list[str]]:
    """Yield a list that collects the warnings of writes in the block.

    The list starts with the kind's deprecation warnings.
    """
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


def check_and_warn(
    kind: Kind, new: ApiObject, old: ApiObject | None = None, reports_unsupported: bool = True
) -> list[Finding]:
    """Collect the warnings about an object that is about to be stored.

    Return the unsupported settings that were added since ``old``. Raises Invalid if an added setting is not allowed.
    Settings that are already stored never block an update.
    """
    is_same_spec = old is not None and old.metadata.generation == new.metadata.generation != 0
    findings = [] if kind.custom or is_same_spec or not reports_unsupported else find_unsupported(new)
    before = set(find_unsupported(old)) if findings and old is not None else ()
    added = [finding for finding in findings if finding not in before]
    if refused := [finding for finding in added if finding.gap.is_refused]:
        field_errors = FieldErrors()
        for finding in refused:
            field_errors.forbidden(finding.path, finding.detail)
        raise errors.invalid(kind, new.metadata.name, field_errors.causes)
    if _collected.get() is not None:
        for text in (*map(str, findings), *warnings_of(kind, new, old)):
            add(text)
    return added
