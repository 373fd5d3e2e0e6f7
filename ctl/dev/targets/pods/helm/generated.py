"""Keeps the values that a chart generates at random, because a database may already use them. Pure.

A value is random if two renderings differ in it. The cluster has its earlier value, so a restart loses nothing. The
first row that applies wins:

| the value | becomes |
| --- | --- |
| is built from other random values, as a URL from a password | the new text, with what these have become |
| has no earlier value | the new one |
| is a single word of the earlier length, or the templates and values are unchanged | the earlier one |
| any other, which may include an edit | the new one, and is reported if it is in a Secret |

A key, its certificate and their copies must match. So they are either all kept, or all renewed.
"""

import binascii
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from hashlib import sha256
from typing import Any, NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.helm.history import Record
from knarr.ctl.dev.project.documents import Key, add_metadata, key_of
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, RESOURCE_POLICY, with_encoded_data

INPUTS = "knarr.dev/generated-from"
"""An annotation of objects with random values: the ``hash_inputs`` that they were last deployed with."""
_WORD = re.compile(r"[A-Za-z0-9-]+")
_PEM = re.compile("-----BEGIN|^LS0tLS1CRUdJT")
"""Also in base64."""
_NAME = ("metadata", "name")

Path = tuple[object, ...]
"""Keys and indexes. An item of a list that has a name is given as ``("name", NAME)``, since edits shift indexes."""


class Result(NamedTuple):
    """The documents to deploy."""

    documents: list[Document]
    random: set[Key]
    """The objects with random values."""
    kept: set[Key]
    """Those of them in which an earlier value is kept."""
    changed: list[tuple[Key, str]]
    """The keys of Secrets that lose their earlier value."""


class _Value(NamedTuple):
    """A random value in both renderings, and in the cluster."""

    document: Document
    path: Path
    first: str
    second: str
    earlier: str | None
    is_edited: bool

    @property
    def is_word(self) -> bool:
        texts = [self.first, self.second, *filter(None, [self.earlier])]
        return all(map(_WORD.fullmatch, texts)) and len({*map(len, texts)}) == 1

    @property
    def is_pem(self) -> bool:
        return bool(_PEM.search(self.first))


def hash_inputs(record: Record) -> str:
    """A hash of the templates and values of a revision. A chart's other files may be the application's code."""
    templates = sorted((item["name"], item["data"] or "") for item in record["chart"].get("templates") or ())
    inputs = [templates, record["chart"].get("values"), record.get("config") or {}]
    return sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()[:16]


def may_be_random(documents: Sequence[Document], previews: Sequence[Document]) -> bool:
    """Whether a second rendering is needed, because the previews lack one of the values."""
    known = {(key_of(item), *leaf) for item in previews for leaf in _texts(item)}
    return any((key_of(item), *leaf) not in known for item in documents for leaf in _texts(item))


def keep_values(
    first: Sequence[Document], second: Sequence[Document], stored: Mapping[Key, Document], inputs: str
) -> Result:
    """``first`` and ``second`` are renderings of the same ``inputs``, and ``stored`` the project's live objects."""
    result = Result([with_encoded_data(deepcopy(item)) for item in first], set(), set(), [])
    values = [*_find_random(result.documents, second, stored, inputs)]
    keeps_pem = all(value.earlier is not None and not value.is_edited for value in values if value.is_pem)
    sources: list[tuple[_Value, str]] = []
    for value in sorted(values, key=_rank):
        key, text = key_of(value.document), _derive(value, sources)
        if text is None:
            may_keep = keeps_pem if value.is_pem else value.is_word or not value.is_edited
            text = value.earlier if value.earlier is not None and may_keep else value.first
            sources.append((value, text))
            if value.earlier not in (None, text) and key.kind == "Secret" and not value.is_pem:
                result.changed.append((key, str(value.path[-1])))
        result.random.add(key)
        if text == value.earlier:
            result.kept.add(key)
        _write(value.document, value.path, text)
    return result


def stores_data(document: Document) -> bool:
    """Whether an object is a claim, or creates some."""
    if document["kind"] == "StatefulSet":
        return bool((document.get("spec") or {}).get("volumeClaimTemplates"))
    return bool(document["kind"] == CLAIM)


def annotate(document: Document, inputs: str, has_claims: bool) -> None:
    """Mark an object with random values. A password is kept as long as the data that it may unlock."""
    add_metadata(document, "annotations", INPUTS, inputs)
    if has_claims and document["kind"] == "Secret":
        add_metadata(document, "annotations", RESOURCE_POLICY, "keep")


def _find_random(
    first: Sequence[Document], second: Sequence[Document], stored: Mapping[Key, Document], inputs: str
) -> Iterator[_Value]:
    by_key = {key_of(item): item for item in second}
    for index, document in enumerate(first):
        # Only its position identifies an object with a random name.
        twin = by_key.get(key_of(document)) or (second[index] if len(first) == len(second) else document)
        live = stored.get(key_of(document), {})
        others, earlier = dict(_texts(with_encoded_data(twin))), dict(_texts(live))
        recorded = earlier.get(("metadata", "annotations", INPUTS))
        for path, text in _texts(document):
            if others.get(path, text) == text:
                continue
            new, other = _decode(document, path, text), _decode(document, path, others[path])
            old = _decode(document, path, earlier[path]) if path in earlier else None
            # Earlier releases have recorded no inputs, so then only the length can reveal an edit.
            is_edited = recorded != inputs if recorded else len(old or "") != len(new)
            yield _Value(document, path, new, other, old, is_edited)


def _rank(value: _Value) -> tuple[bool, int, bool]:
    """What others are built from comes first: names, then short values, and those of Secrets before their copies."""
    return value.path != _NAME, len(value.first), value.document["kind"] != "Secret"


def _derive(value: _Value, sources: Sequence[tuple[_Value, str]]) -> str | None:
    """The text of a value whose renderings differ only in the ``sources`` that they contain."""
    first, second = value.first, value.second
    for source, text in sources:
        if source.first and source.second:
            first, second = first.replace(source.first, text), second.replace(source.second, text)
    return first if first == second else None


def _texts(value: object, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """All strings in a document."""
    if isinstance(value, str):
        yield path, value
    for step, item in _children(value):
        yield from _texts(item, (*path, step))


def _children(value: Any) -> Iterator[tuple[object, Any]]:
    if isinstance(value, dict):
        yield from value.items()
    for index, item in enumerate(value if isinstance(value, list) else ()):
        name = item.get("name") if isinstance(item, dict) else None
        yield ("name", name) if isinstance(name, str) else index, item


def _is_encoded(document: Document, path: Path) -> bool:
    return document["kind"] == "Secret" and path[0] == "data"


def _decode(document: Document, path: Path, text: str) -> str:
    try:
        return b64decode(text).decode(errors="surrogateescape") if _is_encoded(document, path) else text
    except binascii.Error:  # the API server reports it
        return text


def _write(document: Document, path: Path, text: str) -> None:
    parent: Any = document
    for step in path[:-1]:
        parent = dict(_children(parent))[step]
    if _is_encoded(document, path):
        text = b64encode(text.encode(errors="surrogateescape")).decode()
    parent[path[-1]] = text
