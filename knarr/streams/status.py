"""The Status object that ends an exec or attach, on the error channel (channel protocols v4 and v5)."""

import json
from typing import Any


def success() -> dict[str, Any]:
    """Return the Status for a command that exited with 0, or for an attached container that exited."""
    return {"metadata": {}, "status": "Success"}


def exited(code: int) -> dict[str, Any]:
    """Return the Status for a command that exited with ``code``."""
    if code == 0:
        return success()
    return {
        "metadata": {},
        "status": "Failure",
        "message": f"command terminated with non-zero exit code: exit status {code}",
        "reason": "NonZeroExitCode",
        "details": {"causes": [{"reason": "ExitCode", "message": str(code)}]},
    }


def failed(message: str) -> dict[str, Any]:
    """Return the Status for an exec or attach that could not be carried out."""
    return {"metadata": {}, "status": "Failure", "message": message, "reason": "InternalError", "code": 500}


def exit_code_of(message: bytes | None) -> int:
    """Extract the exit code from the final Status message of an exec session.

    Raises ValueError if the server reported another error, or if the stream ended early and ``message`` is None.
    """
    if message is None:
        raise ValueError("the stream ended before the command did")
    try:
        status = json.loads(message)
    except ValueError:
        status = None
    if not isinstance(status, dict):
        raise ValueError(message.decode(errors="replace"))
    if status.get("status") == "Success":
        return 0
    for cause in (status.get("details") or {}).get("causes") or ():
        is_exit_code = status.get("reason") == "NonZeroExitCode" and cause.get("reason") == "ExitCode"
        if is_exit_code and str(cause.get("message")).removeprefix("-").isdecimal():
            return int(cause["message"])
    raise ValueError(status.get("message") or "the stream ended with an error")


def encode(status: dict[str, Any], protocol_version: int) -> bytes:
    """Encode a Status for the error channel. From v4 on this is JSON, and older versions send only the error text."""
    if protocol_version >= 4:
        return json.dumps(status).encode()
    return str(status.get("message", "")).encode()
