"""Docker's messages and exit codes for a process that cannot start.

Docker's clients derive their own exit code from the wording of these messages.

This module is pure (it does no I/O).
"""

import errno
import os

from knarr.protos.knarr.pods_pb2 import StartFailure

CANNOT_INVOKE, NOT_FOUND, CANNOT_START = 126, 127, 128
_EXEC_FAILED = "OCI runtime exec failed: exec failed"


def container_error(failure: StartFailure, message: str, program: str) -> tuple[str, int]:
    """Return Docker's error message and exit code for a container that failed to start."""
    match failure.cause:
        case StartFailure.WORKING_DIRECTORY if failure.errno != errno.ENOTDIR:
            return f"{message}: permission denied or no such directory", CANNOT_INVOKE
        case StartFailure.PROGRAM_NOT_FOUND:
            return f'{message}: exec: "{program}": executable file not found in $PATH', NOT_FOUND
        case StartFailure.NOT_EXECUTABLE if failure.errno in (errno.EACCES, errno.EISDIR):
            return f'{message}: exec: "{program}": {_reason(failure)}', CANNOT_INVOKE
        case StartFailure.NOT_EXECUTABLE:
            return message, CANNOT_INVOKE
    return message, CANNOT_START


def exec_error(failure: StartFailure, message: str, program: str, cwd: str) -> tuple[str, int]:
    """Return Docker's error message and exit code for a ``docker exec`` command that failed to start."""
    code = CANNOT_INVOKE
    if cwd and not cwd.startswith("/"):
        return f"{_EXEC_FAILED}: Cwd must be an absolute path", CANNOT_START
    match failure.cause:
        case StartFailure.UNKNOWN_USER:
            return f"unable to find user {failure.user}: no matching entries in passwd file", code
        case StartFailure.PROGRAM_NOT_FOUND if "/" in program:
            message = f'exec: "{program}": stat {program}: no such file or directory'
            code = NOT_FOUND
        case StartFailure.PROGRAM_NOT_FOUND:
            message = f'exec: "{program}": executable file not found in $PATH'
            code = NOT_FOUND
        case StartFailure.NOT_EXECUTABLE if failure.errno:
            message = f'exec: "{program}": {_reason(failure)}'
        case StartFailure.WORKING_DIRECTORY if failure.errno:
            message = f'chdir to cwd ("{cwd}"), the working directory, failed: {_reason(failure)}'
            code = NOT_FOUND if failure.errno == errno.ENOENT else code
    return f"{_EXEC_FAILED}: unable to start container process: {message}", code


def _reason(failure: StartFailure) -> str:
    return os.strerror(failure.errno).lower()
