"""Parses resource arguments (``pods``, ``pod/x``, ``rc,svc``, ``all``) into kinds, names and namespaces.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import UnknownKind, by_message, by_name, in_category, missing_type_hint
from knarr.control.commands.messages import format_name
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.parser import FILES
lazy from knarr.ctl.lib.parsing.docker_hints import TYPES

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


class MisspelledType(CtlError):
    """There is no such resource type, and the message suggests a similar type or another command."""


class Request(NamedTuple):
    """A selection of objects of one kind. If ``names`` is empty, all objects of the kind are selected."""

    kind: Kind
    names: tuple[str, ...] = ()
    namespace: str = ""
    """The objects' namespace, if they were selected through a manifest."""

    def within(self, namespace: str) -> str:
        """Return the namespace to search, defaulting to ``namespace``. It is empty for cluster-scoped kinds."""
        return self.namespace or (namespace if self.kind.namespaced else "")


def parse_requests(arguments: Sequence[str]) -> list[Request]:
    """Parse resource arguments such as ``po a b``, ``po/a svc/b``, ``po,svc`` or ``all``. Raises CtlError."""
    if not arguments:
        raise CtlError("Required resource not specified: specify a resource type ('ctl api-resources' lists them)")
    if any("/" in argument for argument in arguments):
        return _pairs(arguments)
    try:
        kinds = [kind for word in arguments[0].split(",") for kind in _kinds(word)]
    except CtlError as err:
        has_hint = isinstance(err, MisspelledType) or any(map(missing_type_hint, arguments[0].split(",")))
        hint = "" if arguments[1:] or has_hint else _single_word_hint(arguments[0])
        raise CtlError(f"{err}{hint}") from err
    return [Request(kind, tuple(arguments[1:])) for kind in dict.fromkeys(kinds)]


def _single_word_hint(word: str) -> str:
    """Return a hint for the user, for a command whose only argument is not a resource type."""
    if word.endswith(FILES):
        return f"; specify files with -f, as in -f {word}"
    return f"; specify an object with its type, as in pod/{word}"


def _pairs(arguments: Sequence[str]) -> list[Request]:
    requests = []
    for argument in arguments:
        word, slash, name = argument.partition("/")
        if not slash:
            raise CtlError(
                "there is no need to specify a resource type as a separate argument when passing arguments in "
                f"resource/name form (e.g. 'ctl get {arguments[-1]}' instead of 'ctl get {argument} {arguments[-1]}')"
            )
        if not word or not name or "/" in name:
            raise CtlError(f'"{argument}" is not of the form TYPE/NAME')
        requests.append(Request(resolve_kind(word), (name,)))
    return requests


def _kinds(word: str) -> list[Kind]:
    return in_category(word) if word == "all" else [resolve_kind(word)]


def resolve_kind(word: str) -> Kind:
    """Look up a resource type such as ``po`` or ``pods``. Raises CtlError."""
    try:
        return by_name(word)
    except UnknownKind as err:
        text = f'the server doesn\'t have a resource type "{word}"'
        if advice := missing_type_hint(word):
            raise CtlError(f"{text}: {advice}") from err
        if hint := TYPES.get(word.lower().removesuffix("s")):
            raise MisspelledType(f"{text}: {hint}") from err
        if err.suggestion:
            raise MisspelledType(f"{text} (did you mean {err.suggestion}?)") from err
        raise CtlError(text) from err


def one_object(arguments: Sequence[str], default: str | None = None) -> tuple[Kind, str]:
    """Parse ``TYPE NAME`` or ``TYPE/NAME`` into a kind and a name. Raises CtlError.

    A bare ``NAME`` is accepted if a ``default`` kind is given.
    """
    if default is not None and len(arguments) == 1 and "/" not in arguments[0]:
        return by_name(default), arguments[0]
    requests = parse_requests(arguments)
    if len(requests) != 1 or len(requests[0].names) != 1:
        raise CtlError("specify exactly one object, as TYPE NAME or TYPE/NAME")
    return requests[0].kind, requests[0].names[0]


def full_name(obj: ApiObject) -> str:
    """The object's ``kind.group/name``, as kubectl prints it."""
    return format_name(by_message(obj), obj.metadata.name)


def apply_namespace[ObjectT: ApiObject](obj: ObjectT, namespace: str, explicit: bool) -> ObjectT:
    """Set ``namespace`` on a namespaced object whose manifest specifies none.

    As with kubectl, the namespace of a cluster-scoped object is cleared. Raises CtlError if a namespaced object is in a
    different namespace than the user explicitly requested.
    """
    if not by_message(obj).namespaced:
        obj.metadata.namespace = ""
        return obj
    declared = obj.metadata.namespace
    if declared and explicit and declared != namespace:
        raise CtlError(
            f'the namespace from the provided object "{declared}" does not match the namespace "{namespace}". '
            f"You must pass '--namespace={declared}' to perform this operation."
        )
    if not declared:
        obj.metadata.namespace = namespace
    return obj
