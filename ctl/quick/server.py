"""Asks the apiserver to do the work of a command, without google.protobuf, the kinds and what else that would load."""

from __future__ import annotations

import os

from ctl.parsing import cli

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence
    from typing import Any

    from ctl.connecting.context import Context
    from knarr.rpc.calls import CallFailed

TIMEOUT_S = 30.0
"""The default of ``--request-timeout``."""
DETAILS = "grpc-status-details-bin"
"""The trailer that all errors of a server have, other than those of a connection."""
GLOBAL_FLAGS = ("config", "state_dir", "namespace", "command_path")
"""The attributes of the context that the fast path implements: three global flags, and the name of the command."""


class Server:
    """The apiserver of the current context. ``messages`` are those of a .proto file in protos/knarr."""

    def __init__(self, access: Any, namespace: str, messages: Any) -> None:
        """Raises OSError for a certificate that cannot be used, AttributeError if this Python is not supported."""
        from knarr.rpc.quicktls import Files

        self.address, self.namespace, self.messages = access.server, namespace, messages
        self._files: Any = Files(access.cert, access.key, access.ca)

    def ask(self, method: str, request: Any, answer: str) -> Any:
        """The answer to a read; None if it is an error, which the general form of the command will meet and explain."""
        from knarr.rpc.calls import CallFailed

        try:
            [response] = self.call(method, request, answer, TIMEOUT_S)
        except CallFailed:
            return None
        for text in dict.fromkeys(response.warnings):
            cli.echo(f"Warning: {text}", err=True)
        return response

    def stream(self, method: str, request: Any, answer: str) -> Iterator[Any]:
        """Yield the answers as they come. Raises NotDone if there is none and the server has changed nothing, and an
        ApiError for all other failures."""
        from knarr.rpc.calls import CallFailed

        has_begun = False
        try:
            for each in self.call(method, request, answer, None):
                has_begun = True
                yield each
        except CallFailed as err:
            if not has_begun and (err.is_unsent or err.code == "UNIMPLEMENTED" or DETAILS in err.metadata):
                raise NotDone from err
            raise self.error(err) from err

    def say(self, method: str, request: Any) -> bool:
        """Print what the server says while it works. False if it has done nothing. Raises Failure(1) at the end if a
        part of the work failed, and what ``stream`` raises."""
        failed = False
        try:
            for said in self.stream(method, request, "Said"):
                failed |= said.failed
                cli.echo(said.err, nl=False, err=True)
                cli.echo(said.out, nl=False)
        except NotDone:
            return False
        if failed:
            from ctl.errors import Failure

            raise Failure(1)
        return True

    def call(self, method: str, request: Any, answer: str, timeout_s: float | None) -> Iterator[Any]:
        """Yield the answers as they come. Raises CallFailed."""
        from knarr.rpc.calls import Service
        from knarr.rpc.plain import Method

        parse = getattr(self.messages, answer).FromString
        service = Service(
            self.address, {method: Method(f"/knarr.cluster.v1.Cluster/{method}", parse, False)}, self._files
        )
        trace = os.urandom(16).hex()
        call = getattr(service, method)(request, (("traceparent", f"00-{trace}-{trace[:15]}1-01"),), timeout_s)
        yield from call.each()
        service.close()

    def error(self, err: CallFailed) -> Exception:
        """The ApiError of a failed call."""
        from control.client.wire import to_api_error

        return to_api_error(err, self.address)


class NotDone(Exception):
    """The server has not done the work: ctl does it."""


def uses_only(allowed: Collection[str], command: cli.Command, values: dict[str, Any]) -> bool:
    """Whether all options of ``command`` have their defaults, except the ``allowed`` ones.

    Each fast path lists the options that it implements. Any other option, including one that is added later, sends the
    command to its general form.
    """
    return all(
        values[option.name] == (() if option.is_many else option.default)
        for option in command.parameters
        if option.kind == "option" and option.name in values and option.name not in allowed
    )


def server_of(context: Context, file: str = "answers") -> Server | None:
    """The server to ask with the messages of a .proto file. None if the flags or the config need more than this."""
    from ctl.connecting.access import access_of

    has_more = any(
        value is not None and value != ()
        for name, value in vars(context).items()
        if name[0] != "_" and name not in GLOBAL_FLAGS
    )
    access = None if has_more else access_of(context)
    if access is None:
        return None
    from knarr.rpc.plain import contract

    name = f"protos.knarr.{file}_plain_pb2"
    tables = __import__(name, fromlist=["MESSAGES"])
    try:
        return Server(access, context.namespace or access.namespace, contract(tables))
    except (OSError, AttributeError):
        return None


def wanted_of(server: Server, words: Sequence[str]) -> list[Any]:
    """``[po a b]``, ``[po/a svc/b]``, ``[po,svc]`` as types with names. Empty if the words have no such form."""
    return [server.messages.Wanted(type=name, names=names) for name, names in split(words)]


def split(words: Sequence[str]) -> list[tuple[str, Sequence[str]]]:
    """The types with their names, see ``wanted_of``."""
    if not any("/" in word for word in words):
        types = words[0].split(",") if words else []
        return [] if types[1:] and words[1:] else [(name, words[1:]) for name in types]
    pairs = [word.split("/") for word in words]
    return [(pair[0], pair[1:]) for pair in pairs] if all(len(pair) == 2 and all(pair) for pair in pairs) else []


def in_general(context: Context, module: str, values: dict[str, Any], **attributes: Any) -> None:
    """Run the general form of a command, which is the function ``module`` in the module ``ctl.verbs.<module>``."""
    from ctl.command import cluster_command

    function = getattr(__import__(f"ctl.verbs.{module}", fromlist=[module]), module)
    cluster_command(**attributes)(function).run(context, **values)
