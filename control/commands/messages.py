"""Messages of commands, identical to kubectl's. This module is pure (it does no I/O)."""

from knarr.control.api import errors
from knarr.control.api.kind import Kind, label_of

FORCE_WARNING = (
    "Warning: Immediate deletion does not wait for confirmation that the running resource has been terminated. "
    "The resource may continue to run on the cluster indefinitely."
)


class Refusal(Exception):
    """Raised if a requested change is refused. The message gives the reason, and ``ctl`` or the web UI shows it."""


def format_name(kind: Kind, name: str) -> str:
    """Return an object's name as kubectl prints it, such as ``pod/web`` or ``deployment.apps/web``."""
    return f"{label_of(kind)}/{name}"


def format_deleted(kind: Kind, name: str, is_forced: bool, name_only: bool, note: str = "") -> str:
    """The line that a command prints for an object that it has deleted."""
    if name_only:
        return format_name(kind, name)
    return f'{label_of(kind)} "{name}" {"force deleted" if is_forced else "deleted"}{note}'


def format_api_error(err: errors.ApiError) -> str:
    """Format an API error."""
    if isinstance(err, errors.Unauthorized):
        return "error: You must be logged in to the server (Unauthorized)"
    if isinstance(err, errors.Invalid) and (text := _field_errors(err)):
        return text
    return f"Error from server{f' ({err.reason})' if err.reason else ''}: {err.message}"


def _field_errors(err: errors.Invalid) -> str:
    """Format validation errors like kubectl, such as ``The Pod "x" is invalid: spec.containers: Required value``."""
    details = err.details
    causes = [cause for cause in details.causes if cause.field]
    if not causes:
        return ""
    head = f'The {details.kind} "{details.name}" is invalid' if details.name else f"The {details.kind} is invalid"
    if len(causes) == 1:
        return f"{head}: {causes[0].field}: {causes[0].message}"
    return "\n".join([f"{head}: ", *(f"* {cause.field}: {cause.message}" for cause in causes)])
