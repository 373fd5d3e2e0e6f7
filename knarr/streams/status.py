"""The Status object that ends an exec or attach, on the error channel (channel protocols v4 and v5)."""

import json
from typing import Any


def success() -> dict[str, Any]:
    """The command exited with 0, or the attached container exited."""
    return {"metadata": {}, "status": "Success"}


def exited(code: int) -> dict[str, Any]:
    """The command exited with ``code``."""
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
    """The command could not be run or attached to."""
    return {"metadata": {}, "status": "Failure", "message": message, "reason": "InternalError", "code": 500}


def exit_code_of(message: bytes | None) -> int:
    """The exit code in the error channel's message; None stands for a stream without one. Raises ValueError, with the
    server's explanation, for any other outcome."""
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
    """Encode the status for the error channel: JSON since v4; before, text on failure and nothing on success."""
    if protocol_version >= 4:
        return json.dumps(status).encode()
    return str(status.get("message", "")).encode()
