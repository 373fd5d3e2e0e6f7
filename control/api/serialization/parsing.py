"""Parse JSON and YAML text to plain data.

Every command reads its config with this module, so it imports neither the kinds nor their codecs.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from functools import cache
from itertools import islice
from typing import Any

from knarr.concurrency.cpu_budget import YAML_BYTES_IN_LOOP, leave_loop
from knarr.control.api.serialization.errors import ERRORS_MAX, DecodeError
from knarr.formats.text import has_invalid_bytes
lazy from knarr.control.api.serialization import yaml_io
lazy from knarr.formats import yaml_reader

JSON = Any

_SEPARATORS = re.compile(r"(?:\s+|---(?=\s|$))*")
"""The separators that are allowed between JSON documents."""


def yaml_documents(
    text: str, duplicates: list[str] | None = None, warn: Callable[[str], object] | None = None
) -> list[JSON]:
    """Parse YAML or JSON text into a list of its non-empty documents. Raises DecodeError if the text is invalid.

    JSON documents need no separator between them. Input that loses a value, such as a duplicate key, is an error unless
    ``warn`` or ``duplicates`` is given. ``warn`` is a callback for such warnings, and ``duplicates`` is a list that
    collects the warnings about duplicate keys.
    """
    if text.lstrip().startswith("{") and not has_invalid_bytes(text):  # the YAML reader reports such bytes
        try:
            if (documents := _json_documents(text)) is not None:
                return documents
        except DecodeError:
            if duplicates is None and warn is None:
                raise
    if len(text) > YAML_BYTES_IN_LOOP or ("&" in text and "*" in text):  # aliases can expand a short text
        leave_loop()
    if duplicates is not None:
        warn = warn or ignore_warning
    try:
        return yaml_reader.load(text, yaml_reader.KUBERNETES, warn, duplicates)
    except yaml_reader.YamlError as err:
        raise DecodeError([(err.key, err.message)]) from err


def ignore_warning(message: str) -> None:
    """Discard a warning. Use this callback when the same text will be parsed and reported on elsewhere."""


def _json_documents(text: str) -> list[JSON] | None:
    """The documents of JSON text, or None if it is not JSON (it may be YAML). Raises DecodeError for duplicate keys."""
    decoder = json.JSONDecoder(object_pairs_hook=_unique)
    documents: list[JSON] = []
    at = _end(_SEPARATORS, text, 0)
    while at < len(text):
        try:
            data, at = decoder.raw_decode(text, at)
        except DecodeError:
            raise
        except ValueError, RecursionError:
            return None
        documents.append(data)
        at = _end(_SEPARATORS, text, at)
    _check_surrogates(documents, text)
    return documents


def _end(pattern: re.Pattern[str], text: str, at: int) -> int:
    match = pattern.match(text, at)
    return match.end() if match else at


def _check_surrogates(data: JSON, text: str | bytes) -> None:
    """Raise DecodeError for an unpaired surrogate: JSON can write it as an escape, but UTF-8 cannot encode it."""
    if (b"\\ud" if isinstance(text, bytes) else "\\ud") not in text.lower():  # type: ignore[operator]
        return
    try:
        json.dumps(data, ensure_ascii=False).encode()
    except UnicodeEncodeError as err:
        half = f"\\u{ord(err.object[err.start]):04x}"
        raise DecodeError(
            [("", f"{half} is an unpaired surrogate: the other half of the character is missing")]
        ) from err


def typed_in(text: str) -> Callable[[int, str], str | None]:
    """Return a function that looks up a scalar's original spelling in ``text``, such as ``1.10`` for the value 1.1.

    The function takes a zero-based document index and the scalar's path.
    """
    nodes = cache(lambda: yaml_io.compose(text))  # parse only when an error needs it
    return lambda number, path: yaml_io.typed_at(nodes(), number, path)


def parse_json(text: str | bytes, duplicates: list[str] | None = None) -> JSON:
    """Parse JSON text. Raises DecodeError for bad syntax and for duplicate keys.

    ``duplicates`` is a list that receives a warning for each duplicate key. If it is given, duplicates are not errors,
    and the last value wins.
    """
    try:
        data = json.loads(text, object_pairs_hook=_unique if duplicates is None else _last)
    except (ValueError, RecursionError) as err:
        if isinstance(err, DecodeError):
            raise
        raise DecodeError([("", f"not JSON: {err}")]) from err
    _check_surrogates(data, text)
    if duplicates is not None:
        duplicates += [f'duplicate field "{path}"' for path in islice(_repeated_in(data, ""), ERRORS_MAX)]
    return data


class _Repeated(dict[str, JSON]):
    """A parsed JSON object that had duplicate keys, which are listed in ``repeated``."""

    repeated: Collection[str] = ()


def _last(pairs: list[tuple[str, JSON]]) -> dict[str, JSON]:
    result = dict(pairs)
    if len(result) == len(pairs):
        return result
    marked = _Repeated(result)
    marked.repeated = {key for key, count in Counter(key for key, _ in pairs).items() if count > 1}
    return marked


def _repeated_in(data: JSON, path: str) -> Iterator[str]:
    """The paths of duplicate keys."""
    if isinstance(data, list):
        for index, item in enumerate(data):
            yield from _repeated_in(item, f"{path}[{index}]")
    elif isinstance(data, dict):
        for key, value in data.items():
            child_path = f"{path}.{key}" if path else key
            if isinstance(data, _Repeated) and key in data.repeated:
                yield child_path
            yield from _repeated_in(value, child_path)


def _unique(pairs: list[tuple[str, JSON]]) -> dict[str, JSON]:
    result = dict(pairs)
    if len(result) != len(pairs):
        duplicate = next(key for key, count in Counter(key for key, _ in pairs).items() if count > 1)
        raise DecodeError([(duplicate, "duplicate field")])
    return result
