"""Encode and decode the messages that have a custom JSON form, such as Time, Quantity and IntOrString.

``ENCODE`` and ``DECODE`` are keyed by the encoding names in fields.tsv. A decoder fills in a message or raises
ValueError. Source: the custom marshallers of apimachinery.
"""

import json
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from knarr.control.api.formats import quantity, times
from knarr.formats.limits import DEPTH_MAX
from knarr.formats.limits import TOO_DEEP as TOO_DEEP
from knarr.formats.text import to_unicode
from knarr.formats.units import format_duration, parse_duration

if TYPE_CHECKING:
    from knarr.protos.k8s.intstr_pb2 import IntOrString
    from knarr.protos.k8s.meta_v1_pb2 import Duration, FieldsV1, MicroTime, Time, Verbs
    from knarr.protos.k8s.resource_pb2 import Quantity
    from knarr.protos.k8s.runtime_pb2 import RawExtension

JSON = Any
MAX_INT32 = 2**31 - 1


def describe(value: JSON) -> str:
    """Describe a JSON value for an error message: ``the string "x"``, ``the number 3``, ``a list``."""
    if isinstance(value, str):
        preview = value if len(value) <= 40 else value[:37] + "..."
        return f'the string "{preview}"'
    if isinstance(value, bool):
        return f"the boolean {str(value).lower()}"
    if isinstance(value, int | float):
        return f"the number {value}"
    if value is None:
        return "null"
    return "a list" if isinstance(value, list) else "an object"


def expect_string(value: JSON, expected: str) -> str:
    """Return ``value`` if it is a string. Otherwise raise a ValueError that names what was ``expected``."""
    if not isinstance(value, str):
        raise ValueError(f"expected {expected} as a string, got {describe(value)}")
    return value


def _parse_time(value: JSON) -> tuple[int, int]:
    instant = times.parse_rfc3339(expect_string(value, "a time"))
    if not value.isupper():
        raise ValueError(f"{value!r} is not a time: write T and Z in upper case")
    return instant


def _encode_time(message: Time) -> JSON:
    return None if times.is_zero(message) else times.format_seconds(message.seconds)


def _decode_time(value: JSON, message: Time) -> None:
    message.seconds, _ = _parse_time(value)


def _encode_microtime(message: MicroTime) -> JSON:
    return None if times.is_zero(message) else times.format_micros(message.seconds, message.nanos)


def _decode_microtime(value: JSON, message: MicroTime) -> None:
    message.seconds, nanos = _parse_time(value)
    message.nanos = nanos // 1000 * 1000


def _encode_duration(message: Duration) -> JSON:
    return format_duration(message.duration)


def _decode_duration(value: JSON, message: Duration) -> None:
    message.duration = parse_duration(expect_string(value, "a duration"))


def _encode_quantity(message: Quantity) -> JSON:
    return quantity.canonical(message.string or "0")


def _decode_quantity(value: JSON, message: Quantity) -> None:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError(f"expected a quantity such as 500m or 1Gi, got {describe(value)}")
    message.string = quantity.canonical(value.strip(" ") if isinstance(value, str) else value)


def _encode_intorstring(message: IntOrString) -> JSON:
    return message.strVal if message.type == 1 else message.intVal


def _decode_intorstring(value: JSON, message: IntOrString) -> None:
    if isinstance(value, str):
        message.type = 1
        message.strVal = value
    elif isinstance(value, int) and not isinstance(value, bool) and -MAX_INT32 <= value <= MAX_INT32:
        message.type = 0
        message.intVal = value
    else:
        raise ValueError(f"expected a number or a string, got {describe(value)}")


def _encode_raw(message: RawExtension) -> JSON:
    return _parse_embedded(message.raw)


def _decode_raw(value: JSON, message: RawExtension) -> None:
    message.raw = _compact(value)


def _encode_fields_v1(message: FieldsV1) -> JSON:
    return _parse_embedded(message.Raw)


def _decode_fields_v1(value: JSON, message: FieldsV1) -> None:
    message.Raw = _compact(value)


def _encode_verbs(message: Verbs) -> JSON:
    return list(message.items)


def _decode_verbs(value: JSON, message: Verbs) -> None:
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise ValueError(f"expected a list of strings, got {describe(value)}")
    message.items.extend(value)


def _parse_embedded(raw: bytes) -> JSON:
    if not raw:
        return None
    try:
        return json.loads(to_unicode(raw))
    except ValueError as err:
        raise ValueError("the embedded object is not JSON") from err


def _compact(value: JSON, sort_keys: bool = False) -> bytes:
    """Serialize compact JSON. Raises RecursionError if the value is nested too deeply to be read back safely."""
    text = json.dumps(value, separators=(",", ":"), sort_keys=sort_keys, ensure_ascii=False).encode()
    if len(text) > 2 * DEPTH_MAX and text.count(b"{") + text.count(b"[") > DEPTH_MAX:
        level = [value]
        for _ in range(DEPTH_MAX):
            inner = (
                item
                for container in level
                for item in (container.values() if isinstance(container, dict) else container)
            )
            level = [item for item in inner if isinstance(item, dict | list)]
        if level:
            raise RecursionError(TOO_DEEP)
    return text


def canonical(value: JSON) -> bytes:
    """JSON text that is the same for equal values: members are sorted, and integers have no decimal point."""
    return _compact(_normalize_numbers(value), sort_keys=True)


def _normalize_numbers(value: JSON) -> JSON:
    if isinstance(value, dict):
        return {str(key): _normalize_numbers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_normalize_numbers(item) for item in value]
    if isinstance(value, int) and abs(value) > sys.float_info.max:  # knarr 0.6 stored these, but Go cannot parse them
        return sys.float_info.max if value > 0 else -sys.float_info.max
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) < 2**63 else value


ENCODE: dict[str, Callable[[Any], JSON]] = {
    "time": _encode_time,
    "microtime": _encode_microtime,
    "duration": _encode_duration,
    "quantity": _encode_quantity,
    "intorstring": _encode_intorstring,
    "rawextension": _encode_raw,
    "unknown": _encode_raw,
    "fieldsv1": _encode_fields_v1,
    "verbs": _encode_verbs,
}
DECODE: dict[str, Callable[[JSON, Any], None]] = {
    "time": _decode_time,
    "microtime": _decode_microtime,
    "duration": _decode_duration,
    "quantity": _decode_quantity,
    "intorstring": _decode_intorstring,
    "rawextension": _decode_raw,
    "unknown": _decode_raw,
    "fieldsv1": _decode_fields_v1,
    "verbs": _decode_verbs,
}
