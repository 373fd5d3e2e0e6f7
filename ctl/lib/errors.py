"""Converts exceptions into kubectl-style error messages and exit codes.

API server error             Error from server (NotFound): ...        1
API server unreachable       The connection to the server ...         1
CtlError and ValueErrors     error: ...                               1, or the error's own code
a missing system library     error: libstdc++.so.6: cannot open ...   1
stale generated code         error: the files in ... are newer ...    1
a command's own exit code    (nothing)                                that code
"""

import os
import sys
lazy from pathlib import Path

lazy import grpc

from knarr.ctl.lib.messages import format_message
lazy from knarr.control.api import errors
lazy from knarr.control.commands.messages import format_api_error
lazy from knarr.ctl.lib.libraries import library_remedy
lazy from knarr.ctl.lib.sudo import with_sudo
lazy from knarr.formats.redaction import redact
lazy from knarr.installation.stale_code import stale_code_error
lazy from knarr.rpc.blocking_client import failure_of
lazy from knarr.storage import full_disk

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

RUNTIME_ERROR_KEY = "knarr-error"
"""The gRPC trailing metadata key under which the runtime reports an error's class.

Its presence distinguishes an unavailable registry from an unavailable runtime.
"""
_UNKNOWN_SERVICE = "unknown service knarr."
"""The error text with which containerd and CRI-O reject calls to knarr's own gRPC services."""
_HANDLER_CRASHED = "Unexpected <class "
"""The start of the error text that grpcio sends if a server's handler raises an exception."""

_TOO_LARGE = ("Value out of range", "Exceeds the limit (")
"""The messages with which protobuf and ``int`` refuse a large number. Both raise a plain ValueError."""


class CtlError(Exception):
    """The base class for errors that ctl itself detects. The message is printed after ``error:``."""

    code: int | None = None
    """The exit code, if it is not 1."""

    def __init__(self, *args: object) -> None:
        if any(isinstance(arg, str) and "://" in arg for arg in args):  # a URL may have a login
            args = tuple(redact(arg) if isinstance(arg, str) else arg for arg in args)
        super().__init__(*args)


class Failure(Exception):
    """Makes ctl exit with the given code, after the error message has already been printed."""

    def __init__(self, code: int) -> None:
        super().__init__(f"exit code {code}")
        self.code = code


def fail(text: str) -> NoReturn:
    """Raise CtlError(text)."""
    raise CtlError(text)


def causes(error: BaseException | None) -> list[BaseException]:
    """Return an exception followed by its chain of causes."""
    chain = []
    while error is not None:
        chain.append(error)
        error = error.__cause__ or error.__context__
    return chain


def unreachable(endpoint: str, details: str | None) -> str:
    """The error message for a runtime that does not respond at ``endpoint``, with the remedy."""
    path = Path(endpoint.removeprefix("unix://"))
    if endpoint.startswith("unix:") and not path.exists():
        details = f"{path} does not exist"
    elif endpoint.startswith("unix:") and not os.access(path, os.W_OK):
        return f"permission denied for {path}: run it with sudo, as {with_sudo(['...'])}"
    return (
        f"cannot connect to a container runtime at {endpoint} ({details}): start one with 'ctl up', "
        f"or specify another with --runtime-endpoint"
    )


class RpcErrorTranslator:
    """A context manager that converts gRPC errors from the container runtime into CtlError."""

    def __init__(self, endpoint: str = "") -> None:
        self._endpoint = endpoint

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, err: BaseException | None, trace: object) -> None:
        failure = failure_of(err) if err else None
        if failure is None:
            return
        if failure.code == "UNAVAILABLE" and RUNTIME_ERROR_KEY not in failure.metadata:
            raise CtlError(unreachable(self._endpoint, failure.details)) from err
        if failure.code == "UNIMPLEMENTED" and _UNKNOWN_SERVICE in failure.details:
            raise CtlError(
                f"{self._endpoint} is not knarr's runtime, so only 'ctl cri' works with it. This command needs knarr's "
                "runtime, and starts it if you omit --runtime-endpoint and CONTAINER_RUNTIME_ENDPOINT"
            ) from err
        raise CtlError(failure.details or failure.code) from err


def report(err: BaseException) -> int:
    """Print the error message on stderr and return the exit code. Raises ``err`` again if it is a bug."""
    if isinstance(err, SystemExit):
        return err.code if isinstance(err.code, int) else _print_error(str(err.code or ""))
    if isinstance(err, Failure):
        return err.code
    # A compiled library wraps an interrupt that arrives while it is being imported.
    if isinstance(err, KeyboardInterrupt) or isinstance(err.__cause__, KeyboardInterrupt):
        print(file=sys.stderr)  # after the terminal's ^C
        return 130
    if _is(err, "click", "Abort") or _is(err, "asyncio", "CancelledError"):
        return 130
    if isinstance(err, BrokenPipeError):
        return _silence_stdout()
    if isinstance(err, BaseExceptionGroup):  # from concurrent tasks, which often fail for the same reason
        return max(map(report, {str(error): error for error in err.exceptions}.values()))
    text = explain(err)
    if text is None:
        raise err
    _print_error(text)
    return (isinstance(err, CtlError) and err.code) or 1


def _is(err: BaseException, module: str, name: str) -> bool:
    """Return whether ``err`` is an instance of ``module.name``, without importing the module."""
    loaded = sys.modules.get(module)
    return loaded is not None and isinstance(err, getattr(loaded, name))


def explain(err: BaseException) -> str | None:
    """Return the user-facing message for an exception, or None if the exception is unexpected."""
    for rule in (_from_ctl, _from_server, _from_grpc, _from_system, _from_missing_library, _from_old_code):
        if (text := rule(err)) is not None:
            if isinstance(err, OSError) or err.__cause__:
                return full_disk.explain(err, text)
            return text
    return None


def _from_ctl(err: BaseException) -> str | None:
    is_own = isinstance(err, CtlError) or _is(err, "knarr.cri_runtime.build.errors", "BuildError")
    return f"error: {err}" if is_own else None


def _from_missing_library(err: BaseException) -> str | None:
    if not isinstance(err, ImportError):
        return None
    remedy = library_remedy(err)
    return f"error: {err}\nTo fix this, {remedy}" if remedy else None


def _from_old_code(err: BaseException) -> str | None:
    """Return a message that blames outdated generated code for the error, or None if that code is up to date."""
    if not isinstance(err, Exception):
        return None
    explanation = stale_code_error()
    return f"error: {explanation} ({type(err).__name__}: {err})" if explanation else None


def _from_server(err: BaseException) -> str | None:
    if "knarr.control.api.errors" not in sys.modules:
        return None
    if isinstance(err, errors.Unavailable) and not errors.has_cause(err, errors.RELAY_STOPPING):  # that has its remedy
        remedy = "'ctl status' shows what is running, and 'ctl up' starts what is missing."
        if _is(err, "knarr.control.client.grpc_errors", "NotGrpcServer"):
            remedy = "If it is another Kubernetes cluster, select its kubeconfig context with --context."
        elif _is(err, "knarr.control.client.http.messages", "Unreachable"):
            remedy = "Check the cluster's address in kubectl's config, and the network."
        return f"Unable to connect to the server: {err}\n{remedy}"
    if _is(err, "knarr.control.client.http.login", "LoginFailed"):
        return f"error: {err}"
    if isinstance(err, errors.ApiError):
        text = format_api_error(err)
        if err.message.startswith(_HANDLER_CRASHED):  # a running server may have imported modules of two versions
            text += "\nIf you have installed another version of knarr, run 'ctl upgrade' for this cluster."
        return text
    return None


def _from_grpc(err: BaseException) -> str | None:
    if "grpc" not in sys.modules:
        return None
    if not isinstance(err, grpc.RpcError):
        return None
    code = err.code() if hasattr(err, "code") else None
    details = err.details() if hasattr(err, "details") else str(err)
    if code == grpc.StatusCode.UNAVAILABLE:
        return f"error: cannot connect: {details}\n'ctl status' shows the cluster, and 'ctl up' starts it."
    return f"error: {details}"


def _from_system(err: BaseException) -> str | None:
    """Return the message for an OSError or an input validation error, or None for any other exception."""
    if isinstance(err, PermissionError) and err.filename:
        return f"error: permission denied for {err.filename}: run it with sudo, as {with_sudo(['...'])}"
    if isinstance(err, UnicodeError):  # without the text itself, which may be a secret
        return "error: not UTF-8 text: check the encoding of the arguments and of the input files"
    if isinstance(err, OSError):
        return f"error: {err.filename}: {err.strerror}" if err.filename and err.strerror else f"error: {err}"
    if isinstance(err, ValueError) and str(err).startswith(_TOO_LARGE):
        return "error: a number is too large: check the arguments and the input files"
    validating_modules = ("knarr.control.api", "knarr.control.client.config", "knarr.raftstore.errors")
    if isinstance(err, (ValueError, LookupError)) and type(err).__module__.startswith(validating_modules):
        return f"error: {err}"
    return None


def _print_error(text: str) -> int:
    if text:
        print(format_message(text, sys.stderr), file=sys.stderr)
    return 1


def _silence_stdout() -> int:
    """Redirect stdout to /dev/null after a broken pipe, so that the flush at exit does not fail. Return exit code 1."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    return 1
