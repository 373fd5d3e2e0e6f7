"""A minimal API server client for the fast paths. It imports neither google.protobuf nor the kinds."""

import os

from knarr.ctl.lib.parsing import cli
lazy from knarr.control.client.grpc_errors import to_api_error
lazy from knarr.ctl.client.command import cluster_command
lazy from knarr.ctl.client.fast_config import access_of
lazy from knarr.ctl.lib.errors import Failure
lazy from knarr.rpc.blocking_client import CallFailed, Service
lazy from knarr.rpc.lite_protobuf import Method, load_protos
lazy from knarr.rpc.lite_tls import Files

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence
    from typing import Any

    from knarr.ctl.client.context import Context

TIMEOUT_S = 30.0
"""The default of ``--request-timeout``."""
DETAILS = "grpc-status-details-bin"
"""The gRPC trailer that distinguishes API server errors from connection errors."""
GLOBAL_FLAGS = (
    "config",
    "context_name",
    "state_dir",
    "namespace",
    "command_path",
    "given_flags",
    "given_options",
    "has_local_cluster_flag",
    "program",
)
"""The Context attributes that may be set without disabling the fast path."""


class Server:
    """A minimal gRPC client for the API server. ``messages`` holds the message classes of one .proto file."""

    def __init__(self, access: Any, namespace: str, messages: Any) -> None:
        """Load the TLS credentials.

        Raises OSError if they are unusable, and AttributeError on an unsupported Python.
        """
        self.address = access.server
        self.namespace = namespace
        self.messages = messages
        self._files: Any = Files(access.cert, access.key, access.ca)

    def read(self, method: str, request: Any, response_type: str) -> Any:
        """Make a read-only call and return the response. On failure, return None so that the caller can fall back."""
        try:
            [response] = self.call(method, request, response_type, TIMEOUT_S)
        except CallFailed:
            return None
        for text in dict.fromkeys(response.warnings):
            cli.echo(f"Warning: {text}", err=True)
        return response

    def stream(self, method: str, request: object, response_type: str) -> Iterator[Any]:
        """Yield the responses of a streaming call.

        Raises FallbackNeeded if the call fails before the server has changed anything, and ApiError for other failures.
        """
        has_started = False
        try:
            for response in self.call(method, request, response_type, None):
                has_started = True
                yield response
        except CallFailed as err:
            if not has_started and (err.is_unsent or err.code == "UNIMPLEMENTED" or DETAILS in err.metadata):
                raise FallbackNeeded from err
            raise self.error(err) from err

    def stream_output(self, method: str, request: object) -> bool:
        """Run a command on the server and print its output. Return False if the server did not run it.

        Raises Failure if part of the command failed, and ApiError if the call broke.
        """
        failed = False
        try:
            for output in self.stream(method, request, "Said"):
                failed |= output.failed
                cli.echo(output.err, nl=False, err=True)
                cli.echo(output.out, nl=False)
        except FallbackNeeded:
            return False
        if failed:
            raise Failure(1)
        return True

    def call(self, method: str, request: object, response_type: str, timeout_s: float | None) -> Iterator[Any]:
        """Yield the responses as they arrive. Raises CallFailed."""
        parse = getattr(self.messages, response_type).FromString
        service = Service(
            self.address, {method: Method(f"/knarr.cluster.v1.Cluster/{method}", parse, False)}, self._files
        )
        trace = os.urandom(16).hex()
        call = getattr(service, method)(request, (("traceparent", f"00-{trace}-{trace[:15]}1-01"),), timeout_s)
        with service:
            yield from call.iter_messages()

    def error(self, err: CallFailed) -> Exception:
        """The ApiError of a failed call."""
        return to_api_error(err, self.address)


class FallbackNeeded(Exception):
    """The server did not run the command, so ctl must run it on the client side."""


def uses_only(allowed: Collection[str], command: cli.Command, values: dict[str, Any]) -> bool:
    """Return whether all options of ``command`` have their default values, except for the options in ``allowed``.

    With such an allowlist, a fast path can never silently ignore a newly added option.
    """
    return all(
        values[option.name] == (() if option.is_many else option.default)
        for option in command.parameters
        if option.kind == "option" and option.name in values and option.name not in allowed
    )


def server_of(context: Context, file: str = "answers") -> Server | None:
    """Return a minimal API client, or None if the flags or the config require the full client."""
    has_more = any(
        value is not None and value != ()
        for name, value in vars(context).items()
        if name[0] != "_" and name not in GLOBAL_FLAGS
    )
    access = None if has_more else access_of(context)
    if access is None:
        return None
    name = f"knarr.protos.knarr.{file}_plain_pb2"
    tables = __import__(name, fromlist=["MESSAGES"])
    try:
        return Server(access, context.namespace or access.namespace, load_protos(tables))
    except OSError, AttributeError:
        return None


def to_targets(server: Server, words: Sequence[str]) -> list[Any]:
    """Convert resource arguments such as ``po a b`` to request messages. Unsupported forms give an empty list."""
    return [server.messages.Wanted(type=name, names=names) for name, names in split(words)]


def split(words: Sequence[str]) -> list[tuple[str, Sequence[str]]]:
    """Parse resource arguments such as ``po/a svc/b`` into (type, names) pairs.

    Unsupported forms give an empty list.
    """
    if not any("/" in word for word in words):
        types = words[0].split(",") if words else []
        return [] if types[1:] and words[1:] else [(name, words[1:]) for name in types]
    pairs = [word.split("/") for word in words]
    return [(pair[0], pair[1:]) for pair in pairs] if all(len(pair) == 2 and all(pair) for pair in pairs) else []


def fallback(context: Context, module: str, values: dict[str, Any], **attributes: Any) -> None:
    """Import and run a command's client-side implementation, which is the function named after ``module``."""
    name = module.rpartition(".")[2]
    function = getattr(__import__(module, fromlist=[name]), name)
    cluster_command(**attributes)(function).run(context, **values)
