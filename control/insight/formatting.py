"""Helpers that build explanations: responses, reasons, and formatted names and amounts."""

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
"""A description of a problem's cause, and the suggested commands for fixing the problem."""

NAME = r"[a-z0-9][-a-z0-9.]*"
"""The pattern of an object's name."""


def kind_name(obj: ApiObject) -> str:
    """The kind of a built-in or custom object, such as ``Pod``."""
    return (type_name(obj) or ("", ""))[1]


def builtin_kind(obj: ApiObject) -> str:
    """Return the kind of a built-in object, or "" for a custom resource."""
    kind = by_class(obj)
    return kind.native if kind is not None else ""


def reference(obj: ApiObject) -> pb.ObjectRef:
    version, kind = type_name(obj) or ("", "")
    return pb.ObjectRef(api_version=version, kind=kind, namespace=obj.metadata.namespace, name=obj.metadata.name)


def object_arg(obj: ApiObject) -> str:
    """Format an object as a shell-quoted command argument, such as ``pod/web-1``."""
    return quote(type_and_name(*type_name(obj) or ("", ""), obj.metadata.name))


def type_and_name(api_version: str, kind: str, name: str) -> str:
    """Return ``kind/name``, or ``kind.group/name`` for a third-party kind, whose name may exist in several groups."""
    group = api_version.rpartition("/")[0]
    is_standard = "." not in group or group.endswith(".k8s.io")
    return f"{kind.lower()}/{name}" if is_standard else f"{kind.lower()}.{group}/{name}"


def namespace_flag(obj: ApiObject) -> str:
    """Return the ``-n NAMESPACE`` flag for an object, or "" if no flag is needed."""
    return flag_for(obj.metadata.namespace)


def flag_for(namespace: str) -> str:
    """Return the ``-n NAMESPACE`` flag with a leading space, or "" for the default namespace."""
    return f" -n {quote(namespace)}" if namespace not in ("", "default") else ""


def because(text: str, reasons: Iterable[str | pb.Reason] = (), about: ApiObject | None = None) -> pb.Reason:
    """Build one line of an explanation, with optional nested details and a reference to the object concerned."""
    nested = [reason if isinstance(reason, pb.Reason) else pb.Reason(text=reason) for reason in reasons]
    return pb.Reason(text=text, because=nested, object=reference(about) if about is not None else None)


def build_response(
    obj: ApiObject,
    summary: str,
    reasons: Iterable[str | pb.Reason] = (),
    steps: Iterable[Step] = (),
    is_problem: bool = True,
    cause: ApiObject | None = None,
    brief: str = "",
) -> pb.WhyResponse:
    """Build a ``ctl why`` response. ``cause`` is another object that is responsible for the problem.

    ``brief`` is the part of the summary that a status line shows.
    """
    return pb.WhyResponse(
        object=reference(obj),
        summary=summary,
        reasons=[reason if isinstance(reason, pb.Reason) else pb.Reason(text=reason) for reason in reasons],
        next=[pb.Step(command=command, purpose=purpose) for command, purpose in dict(steps).items()],
        is_problem=is_problem,
        brief=brief,
        cause=reference(cause) if cause is not None else None,
    )


def is_noteworthy(response: pb.WhyResponse) -> bool:
    """Return whether an object has no confirmed problem, but has warnings or is still starting or stopping."""
    return not response.is_problem and (response.is_progressing or bool(response.observations))


def join_names(names: Sequence[str], limit: int = 4) -> str:
    """Join names into an English list, such as "a, b and 3 more"."""
    if not names:
        return "none"
    if len(names) <= limit:
        return f"{', '.join(names[:-1])} and {names[-1]}" if len(names) > 1 else names[0]
    return f"{', '.join(names[:limit])} and {len(names) - limit} more"


def similar_names(name: str, existing: Iterable[str], cutoff: float = 0.6) -> list[str]:
    """Return at most one existing name that resembles ``name``, for a "did you mean" suggestion."""
    others = sorted(existing)
    related = [other for other in others if f"-{name}-" in f"-{other}-" or f"-{other}-" in f"-{name}-"]
    return get_close_matches(name, others, 1, cutoff) or get_close_matches(name, related, 1, 0)


def count(number: int, noun: str, plural: str = "") -> str:
    """Format a count with its noun, such as "1 pod" or "2 pods"."""
    return f"{number} {noun if number == 1 else plural or noun + 's'}"


def ago(instant: Time | MicroTime, now: float) -> str:
    """Format a past time, such as "5m ago"."""
    age_s = 0 if times.is_zero(instant) else now - instant.seconds - instant.nanos / 1e9
    return f"{times.human_duration(age_s)} ago"


def sentence(text: str) -> str:
    """Normalize the whitespace of another component's message, and end it with a period."""
    text = " ".join(text.split())
    return text if text.endswith((".", "!", "?")) else f"{text}."


def amount(name: str, value: int) -> str:
    """Format an amount of a resource, rounded for readability: ``23.5Gi``."""
    if name != "cpu" and value >= 1 << 20:
        unit, size = ("Gi", 1 << 30) if value >= 1 << 30 else ("Mi", 1 << 20)
        return f"{value / size:.1f}".removesuffix(".0") + unit
    return text_of(name, value)
