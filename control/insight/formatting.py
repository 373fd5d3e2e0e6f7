"""Helpers that build explanations: responses, reasons, and formatted names and amounts. Pure."""

import re
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from shlex import quote
from typing import TYPE_CHECKING

from knarr.control.api.formats import times
from knarr.control.api.kinds import by_class, type_name
from knarr.control.api.pods.resources import text_of
from knarr.protos.k8s.meta_v1_pb2 import MicroTime, Time
from knarr.protos.knarr import insight_pb2 as pb

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

Step = tuple[str, str]
"""A command to try next, and its purpose. Uppercase words are placeholders for the user to replace."""
Finding = tuple[str, list[Step]]
"""A cause, as the end of a sentence, and the steps that fix it."""

NAME = r"[a-z0-9][-a-z0-9.]*"
"""The pattern of an object's name."""
TRAILER = re.compile(r"\s|[]})]+$|Node\.js v\d")
"""The lines that follow an error message: stack frames, and the version of the runtime."""
ERROR_LINE_MAX = 300


def kind_name(obj: "ApiObject") -> str:
    """The kind of a built-in or custom object, such as ``Pod``."""
    return (type_name(obj) or ("", ""))[1]


def builtin_kind(obj: "ApiObject") -> str:
    """The kind of a built-in object; "" for custom ones, whose kinds may have the same names."""
    kind = by_class(obj)
    return kind.native if kind is not None else ""


def reference(obj: "ApiObject") -> pb.ObjectRef:
    """A reference to an object."""
    version, kind = type_name(obj) or ("", "")
    return pb.ObjectRef(api_version=version, kind=kind, namespace=obj.metadata.namespace, name=obj.metadata.name)


def object_arg(obj: "ApiObject") -> str:
    """An object as a command argument: ``pod/web-1``. Quoted, because some kinds allow shell characters in names."""
    return quote(f"{kind_name(obj).lower()}/{obj.metadata.name}")


def namespace_flag(obj: "ApiObject") -> str:
    """The flag that a command needs for the object's namespace."""
    return flag_for(obj.metadata.namespace)


def flag_for(namespace: str) -> str:
    """The flag that a command needs for a namespace."""
    return f" -n {quote(namespace)}" if namespace not in ("", "default") else ""


def because(text: str, reasons: Iterable[str | pb.Reason] = (), about: "ApiObject | None" = None) -> pb.Reason:
    """Build a reason with nested reasons. ``about`` is the object that it refers to."""
    nested = [reason if isinstance(reason, pb.Reason) else pb.Reason(text=reason) for reason in reasons]
    return pb.Reason(text=text, because=nested, object=reference(about) if about is not None else None)


def build_response(
    obj: "ApiObject",
    summary: str,
    reasons: Iterable[str | pb.Reason] = (),
    steps: Iterable[Step] = (),
    is_problem: bool = True,
    cause: "ApiObject | None" = None,
) -> pb.WhyResponse:
    """Build an explanation. ``cause`` is the object whose own explanation continues this one."""
    return pb.WhyResponse(
        object=reference(obj),
        summary=summary,
        reasons=[reason if isinstance(reason, pb.Reason) else pb.Reason(text=reason) for reason in reasons],
        next=[pb.Step(command=command, purpose=purpose) for command, purpose in dict(steps).items()],
        is_problem=is_problem,
        cause=reference(cause) if cause is not None else None,
    )


def is_noteworthy(response: pb.WhyResponse) -> bool:
    """Whether a list of problems should mention an object, although it has none."""
    return not response.is_problem and (response.is_progressing or bool(response.observations))


def join_names(names: Sequence[str], limit: int = 4) -> str:
    """``a, b and 3 more``."""
    if not names:
        return "none"
    if len(names) <= limit:
        return f"{', '.join(names[:-1])} and {names[-1]}" if len(names) > 1 else names[0]
    return f"{', '.join(names[:limit])} and {len(names) - limit} more"


def similar_names(name: str, existing: Iterable[str], cutoff: float = 0.6) -> list[str]:
    """The name that ``name`` may be a mistake for: a similar spelling, or the same with a prefix or a suffix."""
    others = sorted(existing)
    related = [other for other in others if f"-{name}-" in f"-{other}-" or f"-{other}-" in f"-{name}-"]
    return get_close_matches(name, others, 1, cutoff) or get_close_matches(name, related, 1, 0)


def count(number: int, noun: str, plural: str = "") -> str:
    """``1 pod``, ``2 pods``."""
    return f"{number} {noun if number == 1 else plural or noun + 's'}"


def ago(instant: Time | MicroTime, now: float) -> str:
    """``5m ago``."""
    return f"{times.human_duration(times.seconds_since(instant, now))} ago"


def sentence(text: str) -> str:
    """Normalize the whitespace of another component's message, and end it with a period."""
    text = " ".join(text.split())
    return text if text.endswith((".", "!", "?")) else f"{text}."


def error_line(output: str) -> str:
    """The line of a program's output that states its error: the last one, not counting a stack trace after it."""
    lines = [line for line in output.splitlines() if line.strip()] or [""]
    return next((line for line in reversed(lines) if not TRAILER.match(line)), lines[-1]).strip()[:ERROR_LINE_MAX]


def amount(name: str, value: int) -> str:
    """Format an amount of a resource, rounded for readability: ``23.5Gi``."""
    if name != "cpu" and value >= 1 << 20:
        unit, size = ("Gi", 1 << 30) if value >= 1 << 30 else ("Mi", 1 << 20)
        return f"{value / size:.1f}".removesuffix(".0") + unit
    return text_of(name, value)
