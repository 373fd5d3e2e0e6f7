"""Table cells that several kinds share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from knarr.control.api.formats.times import human_duration

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s.intstr_pb2 import IntOrString
    from knarr.protos.k8s.meta_v1_pb2 import LabelSelector, LabelSelectorRequirement, MicroTime, Time

NONE = "<none>"
UNKNOWN = "<unknown>"
UNSET = "<unset>"
LIST_MAX = 3
"""Endpoints shown before `` + N more...``."""


def age(instant: Time | MicroTime | None, now_s: float) -> str:
    """How long ago a Time was."""
    if instant is None or not (instant.seconds or instant.nanos):
        return UNKNOWN
    return human_duration(now_s - instant.seconds)


def no_cells(obj: ApiObject, now_s: float) -> dict[str, str]:
    """The computed cells of a kind whose columns all have paths."""
    return {}


def join_or_none(items: Iterable[str]) -> str:
    """``a,b``, or ``<none>``."""
    return ",".join(items) or NONE


def labels(pairs: Mapping[str, str]) -> str:
    """``a=b,c=d`` in key order, or ``<none>``."""
    return join_or_none(f"{key}={pairs[key]}" for key in sorted(pairs))


def selector(message: LabelSelector) -> str:
    """A LabelSelector as text, as kubectl formats one."""
    parts = [f"{key}={message.matchLabels[key]}" for key in sorted(message.matchLabels)]
    parts += [_requirement(expression) for expression in message.matchExpressions]
    return ",".join(parts) or NONE


def _requirement(expression: LabelSelectorRequirement) -> str:
    values = ",".join(sorted(expression.values))
    forms = {"In": f"{expression.key} in ({values})", "NotIn": f"{expression.key} notin ({values})"}
    return forms.get(expression.operator) or (
        expression.key if expression.operator == "Exists" else f"!{expression.key}"
    )


def first_of(items: Sequence[str], limit: int = LIST_MAX) -> str:
    """``a,b,c + 2 more...``, or ``<none>``."""
    text = join_or_none(items[:limit])
    return text if len(items) <= limit else f"{text} + {len(items) - limit} more..."


def int_or_string(value: IntOrString) -> str:
    """An IntOrString as text."""
    return str(value.strVal) if value.type == 1 else str(value.intVal)


def address(ip: str, port: int) -> str:
    """``ip:port``, brackets around IPv6."""
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


_MODES = {
    "ReadWriteOnce": "RWO",
    "ReadOnlyMany": "ROX",
    "ReadWriteMany": "RWX",
    "ReadWriteOncePod": "RWOP",
}


def access_modes(modes: Iterable[str]) -> str:
    """``RWO,ROX``."""
    return ",".join(_MODES.get(mode, mode) for mode in dict.fromkeys(modes))
