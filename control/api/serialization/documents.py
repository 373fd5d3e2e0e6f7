"""Convert manifests (YAML or JSON text) to objects and back. Duplicate keys are errors."""

import json
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import cache, partial
from itertools import islice
from typing import Any

from google.protobuf.message import Message

from knarr.control.api.kind import MessageLike
from knarr.control.api.serialization.decode import ERRORS_MAX, DecodeError, from_json
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.serialization.scalars import JSON, describe

Document = dict[str, Any]
"""An object as plain data, as a manifest has it."""

_SEPARATORS = re.compile(r"(?:\s+|---(?=\s|$))*")
"""The separators that are allowed between JSON documents."""


def yaml_documents(text: str, duplicates: list[str] | None = None) -> list[JSON]:
    """The documents of YAML (or JSON) text as plain data, without empty ones. Raises DecodeError with the line.

    JSON documents may follow one another without a separator, as some programs write them. ``duplicates`` is as for
    ``parse_json``, with the lines.
    """
    if text.lstrip().startswith("{"):
        try:
            if (documents := _json_documents(text)) is not None:
                return documents
        except DecodeError:
            if duplicates is None:
                raise
    from knarr.control.api.serialization import yaml_io

    return yaml_io.load(text, duplicates=duplicates)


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
        except (ValueError, RecursionError):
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
    """Return a function that finds a scalar as it is typed in ``text``: ``1.10``, where the value is 1.1.

    Its arguments are the number of the document, from 0, and the path of the scalar.
    """
    from knarr.control.api.serialization import yaml_io

    nodes = cache(lambda: yaml_io.compose(text))  # parse only when an error needs it
    return lambda number, path: yaml_io.typed_at(nodes(), number, path)


@dataclass(frozen=True)
class Manifest:
    """One object of a file: decoded, and as the data that the user wrote. ``unknown``: the paths of unknown fields."""

    obj: Any
    data: JSON
    unknown: tuple[str, ...] = ()

    @property
    def document(self) -> dict[str, Any]:
        """A copy of the user's data as JSON."""
        document: dict[str, Any] = _as_json(self.data)
        return document

    def known_fields(self) -> dict[str, Any]:
        """The document without its unknown fields."""
        document = self.document
        for path in self.unknown:
            _remove_field(document, f".{path}")
        return document


def _as_json(data: Any) -> Any:
    """Convert YAML data as Kubernetes does: keys become strings, and 1.0 becomes 1."""
    if isinstance(data, dict):
        return {str(key).lower() if isinstance(key, bool) else str(key): _as_json(item) for key, item in data.items()}
    if isinstance(data, list):
        return [_as_json(item) for item in data]
    if isinstance(data, bytes):
        return data.decode(errors="replace")
    return int(data) if isinstance(data, float) and data.is_integer() else data


def _remove_field(data: JSON, path: str) -> None:
    """Remove the member at a path such as ``.spec.containers[0].name``. Keys may contain dots."""
    if isinstance(data, dict) and path[1:] in data:
        del data[path[1:]]
    elif isinstance(data, dict | list):
        for key, item in data.items() if isinstance(data, dict) else enumerate(data):
            for step in (f".{key}", f"[{key}]"):
                if path.startswith((f"{step}.", f"{step}[")):
                    _remove_field(item, path.removeprefix(step))


def from_yaml_documents(text: str, doubtful: list[str] | None = None) -> list[Any]:
    """The decoded objects of ``parse_manifests``."""
    return [manifest.obj for manifest in parse_manifests(text, doubtful)]


def parse_manifests(text: str, ambiguous: list[str] | None = None) -> list[Manifest]:
    """The objects in YAML or JSON text. A ``kind: List`` is replaced by its items.

    ``ambiguous`` receives a warning for each unknown or duplicate field; without it they are errors. Raises DecodeError
    with the errors of all documents. If there are several documents, each path begins with ``document N:``.
    """
    documents = [item for data in yaml_documents(text, ambiguous) for item in _flatten(data)]
    manifests, errors = [], []
    typed = typed_in(text)
    for number, data in enumerate(documents, 1):
        unknown: list[tuple[str, str]] | None = None if ambiguous is None else []
        try:
            obj = from_json(data, unknown=unknown, typed=partial(typed, number - 1))
            manifests.append(Manifest(obj, data, tuple(path for path, _ in unknown or ())))
        except DecodeError as err:
            prefix = [f"document {number}"] if len(documents) > 1 else []
            errors += [(": ".join(filter(None, (*prefix, path))), message) for path, message in err.errors]
    if errors:
        raise DecodeError(errors)
    if ambiguous is not None:
        ambiguous += [f'unknown field "{path}"' for manifest in manifests for path in manifest.unknown]
    return manifests


def _flatten(data: JSON) -> list[JSON]:
    """The non-empty items of a list; any other object by itself.

    The kind's name is not sufficient: a kind that ends in ``List`` is a list only if it has ``items``.
    """
    if not isinstance(data, dict) or not str(data.get("kind", "")).endswith("List") or "items" not in data:
        return [data]
    if not isinstance(data["items"], list | None):
        raise DecodeError([("items", f"expected a list, got {describe(data['items'])}")])
    kind = data["kind"].removesuffix("List")
    implied = {"apiVersion": data.get("apiVersion"), "kind": kind} if kind else {}
    items = [item for item in data["items"] or [] if item is not None]
    return [{**implied, **item} if isinstance(item, dict) else item for item in items]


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
    """A JSON object whose source text has the keys ``repeated`` more than once."""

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


def to_yaml(message: MessageLike | dict[str, JSON]) -> str:
    """YAML text of an object (or of JSON data), in the order of its JSON members."""
    from knarr.control.api.serialization import yaml_io

    return yaml_io.dump(to_json(message) if isinstance(message, Message) else message)
