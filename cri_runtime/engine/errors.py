"""The engine's errors and their HTTP statuses. Clients match on the messages, so they follow Docker's if possible."""

from knarr.cri_runtime.pod import extensions
from knarr.formats.go_json import WrongType
from knarr.rpc.blocking_client import CallFailed
from knarr.storage import full_disk


class EngineError(Exception):
    """A request has failed."""

    status = 500


class NotModified(EngineError):
    """The container is already in the requested state."""

    status = 304


class BadRequest(EngineError):
    """The request is invalid."""

    status = 400


class Unauthorized(EngineError):
    """A registry has refused the login."""

    status = 401


class Forbidden(EngineError):
    """The operation is not allowed for this object."""

    status = 403


class NotFound(EngineError):
    """The object does not exist."""

    status = 404


class Conflict(EngineError):
    """The name is taken, or the object's state does not allow the operation."""

    status = 409


class Unsupported(EngineError):
    """The request uses a Docker feature that this engine or its runtime does not support."""

    status = 501


class Unavailable(EngineError):
    """A service that the request needs does not respond."""

    status = 503


_BY_CODE: dict[str, type[EngineError]] = {
    "INVALID_ARGUMENT": BadRequest,
    "NOT_FOUND": NotFound,
    "ALREADY_EXISTS": Conflict,
    "FAILED_PRECONDITION": Conflict,
}

_UNKNOWN_SERVICE = "unknown service knarr."
"""The error text with which Go runtimes such as containerd reject calls to knarr's own gRPC services.

The status code alone does not distinguish these runtimes from an older version of knarr.
"""

_FLAGS = {extensions.INIT: "--init", extensions.KEEP_ID: "--userns", extensions.NETWORK: "--network"}
"""The flag of ``docker run`` behind each annotation that the runtime may refuse. The engine checks the others."""

EXPECTED_ERRORS = (EngineError, CallFailed, OSError, WrongType)
"""Errors that callers are expected to handle."""


def to_engine_error(err: Exception) -> EngineError:
    """Convert an engine, gRPC or OS error to the error that the API client receives."""
    if isinstance(err, CallFailed) and _UNKNOWN_SERVICE in err.details:
        return Unsupported(
            "the runtime is not knarr's, so only 'ctl cri' works with it. This command requires knarr's runtime, which "
            "ctl starts if you omit --runtime-endpoint and CONTAINER_RUNTIME_ENDPOINT"
        )
    if isinstance(err, CallFailed):
        if err.code == "UNIMPLEMENTED":
            return Unsupported(f"{err.details}: if the runtime is older than the installed knarr, run 'ctl upgrade'")
        return _BY_CODE.get(err.code, EngineError)(_with_flags(err.details))
    if isinstance(err, WrongType):
        return BadRequest(f"invalid JSON: {err}")
    return err if isinstance(err, EngineError) else EngineError(full_disk.explain(err))


def _with_flags(message: str) -> str:
    for annotation, flag in _FLAGS.items():
        message = message.replace(f'config.annotations["{annotation}"]', flag)
    return message


def discard_warning(name: str) -> str:
    """The warning for a field or parameter of a request that has no effect."""
    return f"{name} is not supported by this runtime, and was discarded."
