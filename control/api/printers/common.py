"""Table cells that several kinds share."""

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
"""The number of list items to show before the rest is summarized as ``+ N more...``."""


def age(instant: Time | MicroTime | None, now_s: float) -> str:
    """Format the time since ``instant``, such as ``5m``, or return ``<unknown>`` if it is unset."""
    if instant is None or not (instant.seconds or instant.nanos):
        return UNKNOWN
    return human_duration(now_s - instant.seconds)


def no_cells(obj: ApiObject, now_s: float) -> dict[str, str]:
    """Return no cells. This is the default for kinds that have no computed columns."""
    return {}


def join_or_none(items: Iterable[str]) -> str:
    """Join items with commas, or return ``<none>`` if the result is empty."""
    return ",".join(items) or NONE


def labels(pairs: Mapping[str, str]) -> str:
    """Format labels as ``a=b,c=d``, sorted by key, or return ``<none>``."""
    return join_or_none(f"{key}={pairs[key]}" for key in sorted(pairs))


def selector(message: LabelSelector) -> str:
    """Format a LabelSelector like kubectl."""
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
    """Join the first ``limit`` items and count the rest, as in ``a,b,c + 2 more...``."""
    text = join_or_none(items[:limit])
    return text if len(items) <= limit else f"{text} + {len(items) - limit} more..."


def int_or_string(value: IntOrString) -> str:
    """An IntOrString as text."""
    return str(value.strVal) if value.type == 1 else str(value.intVal)


def address(ip: str, port: int) -> str:
    """Format an address as ``ip:port``, with brackets around an IPv6 address."""
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


_MODES = {
    "ReadWriteOnce": "RWO",
    "ReadOnlyMany": "ROX",
    "ReadWriteMany": "RWX",
    "ReadWriteOncePod": "RWOP",
}


def access_modes(modes: Iterable[str]) -> str:
    """Abbreviate volume access modes, such as ``RWO,ROX``."""
    return ",".join(_MODES.get(mode, mode) for mode in dict.fromkeys(modes))
