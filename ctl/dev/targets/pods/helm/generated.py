"""Preserves the values that a chart generates at random, such as a password that a database already uses.

A value counts as random if it differs between two renderings. Its previous value is read from the cluster, so it
survives a restart of ``ctl dev``. The first applicable rule decides:

1. A value that contains other random values, such as a URL with a password, is rebuilt from their final values.
2. If there is no previous value, the new value is used.
3. The previous value is kept if it is a single word of the same length, or if the chart and its values are unchanged.
4. Otherwise the new value is used, because it may include an edit. For a Secret, the change is reported.

PEM keys and certificates must match each other, so they are either all kept or all renewed. This module is pure (it
does no I/O).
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
"""The annotation on objects with random values that holds a hash of the chart's templates and values."""
_WORD = re.compile(r"[A-Za-z0-9-]+")
_PEM = re.compile("-----BEGIN|^LS0tLS1CRUdJT")
"""Matches a PEM header, either as plain text or base64-encoded."""
_NAME = ("metadata", "name")

Path = tuple[object, ...]
"""The location of a field in a manifest, as a sequence of keys and list indexes.

A named list item is identified by ``("name", NAME)`` instead, because edits can shift indexes.
"""


class SecretEntry(NamedTuple):
    """One key in the data of a Secret."""

    secret: Key
    name: str


class Result(NamedTuple):
    """The manifests with their previous random values restored, and a summary of what changed."""

    documents: list[Document]
    random: set[Key]
    """The objects with random values."""
    kept: set[Key]
    """The objects in which a previous random value was kept."""
    changed: list[SecretEntry]
    """The Secret entries whose previous value could not be kept."""


class _Value(NamedTuple):
    """A randomly generated field, with its values in two renderings and in the cluster."""

    document: Document
    path: Path
    first: str
    second: str
    earlier: str | None
    is_edited: bool

    @property
    def is_word(self) -> bool:
        texts = [self.first, self.second]
        if self.earlier:
            texts.append(self.earlier)
        lengths = {len(text) for text in texts}
        return len(lengths) == 1 and all(_WORD.fullmatch(text) for text in texts)

    @property
    def is_pem(self) -> bool:
        return bool(_PEM.search(self.first))


class _Source(NamedTuple):
    """A random value that is not derived from other values, and the final text chosen for it."""

    value: _Value
    text: str


def hash_inputs(record: Record) -> str:
    """Return a hash of a Helm revision's templates and values.

    Other files in the chart are excluded, because they may be application code.
    """
    chart = record["chart"]
    templates = sorted((item["name"], item["data"] or "") for item in chart.get("templates") or ())
    inputs = [templates, chart.get("values"), record.get("config") or {}]
    content = json.dumps(inputs, sort_keys=True)
    return sha256(content.encode()).hexdigest()[:16]


def may_be_random(documents: Sequence[Document], previews: Sequence[Document]) -> bool:
    """Return whether ``documents`` contain a string that differs from ``previews`` and so may be random."""
    return not _all_texts(documents) <= _all_texts(previews)


def _all_texts(documents: Sequence[Document]) -> set[tuple[Path, str]]:
    return {item for document in documents for item in _texts(document, (key_of(document),))}


def keep_values(
    first: Sequence[Document],
    second: Sequence[Document],
    stored: Mapping[Key, Document],
    inputs: str,
) -> Result:
    """Return a copy of ``first`` with its random values restored from the live objects in ``stored``.

    ``first`` and ``second`` are two renderings of the same chart. ``inputs`` is the hash of the chart's templates and
    values.
    """
    documents = [with_encoded_data(deepcopy(document)) for document in first]
    result = Result(documents, random=set(), kept=set(), changed=[])
    values = list(_find_random(documents, second, stored, inputs))
    pem_values = [value for value in values if value.is_pem]
    keeps_pem = all(value.earlier is not None and not value.is_edited for value in pem_values)
    sources: list[_Source] = []
    for value in sorted(values, key=_rank):
        key = key_of(value.document)
        text = _derive(value, sources)
        if text is None:
            text = _choose(value, keeps_pem)
            sources.append(_Source(value, text))
            loses_earlier = value.earlier not in (None, text)
            if loses_earlier and key.kind == "Secret" and not value.is_pem:
                result.changed.append(SecretEntry(key, str(value.path[-1])))
        result.random.add(key)
        if text == value.earlier:
            result.kept.add(key)
        _write(value.document, value.path, text)
    return result


def stores_data(document: Document) -> bool:
    """Return whether an object is a PersistentVolumeClaim or a StatefulSet with claim templates."""
    if document["kind"] == "StatefulSet":
        spec = document.get("spec") or {}
        return bool(spec.get("volumeClaimTemplates"))
    return bool(document["kind"] == CLAIM)


def annotate(document: Document, inputs: str, has_claims: bool) -> None:
    """Annotate an object that has random values.

    If the release has volumes, a Secret is also protected from deletion, because the data may need its password.
    """
    add_metadata(document, "annotations", INPUTS, inputs)
    if has_claims and document["kind"] == "Secret":
        add_metadata(document, "annotations", RESOURCE_POLICY, "keep")


def _find_random(
    first: Sequence[Document],
    second: Sequence[Document],
    stored: Mapping[Key, Document],
    inputs: str,
) -> Iterator[_Value]:
    by_key = {key_of(document): document for document in second}
    for index, document in enumerate(first):
        key = key_of(document)
        if key in by_key:
            twin = by_key[key]
        elif len(first) == len(second):
            twin = second[index]  # only its position identifies an object with a random name
        else:
            continue
        yield from _compare(document, twin, stored.get(key, {}), inputs)


def _compare(document: Document, twin: Document, live: Document, inputs: str) -> Iterator[_Value]:
    """Yield the fields that differ between ``document`` and ``twin``, which are two renderings of one object."""
    twin_texts = dict(_texts(with_encoded_data(twin)))
    live_texts = dict(_texts(live))
    recorded_inputs = live_texts.get(("metadata", "annotations", INPUTS))
    for path, text in _texts(document):
        twin_text = twin_texts.get(path, text)
        if twin_text == text:
            continue
        first = _decode(document, path, text)
        second = _decode(document, path, twin_text)
        earlier = None
        if path in live_texts:
            earlier = _decode(document, path, live_texts[path])
        if recorded_inputs:
            is_edited = recorded_inputs != inputs
        else:  # earlier releases have recorded none, so only the length can reveal an edit
            is_edited = len(earlier or "") != len(first)
        yield _Value(document, path, first, second, earlier, is_edited)


def _rank(value: _Value) -> tuple[bool, int, bool]:
    """Return a sort key that puts a random value before the values that may contain it.

    Object names come first, then shorter values. Ties go to values in Secrets.
    """
    return value.path != _NAME, len(value.first), value.document["kind"] != "Secret"


def _derive(value: _Value, sources: Sequence[_Source]) -> str | None:
    """Rebuild a value from the random values that it contains, or return None if it has other random parts."""
    first = value.first
    second = value.second
    for source in sources:
        if source.value.first and source.value.second:
            first = first.replace(source.value.first, source.text)
            second = second.replace(source.value.second, source.text)
    return first if first == second else None


def _choose(value: _Value, keeps_pem: bool) -> str:
    """Choose between the previous and the newly generated text of a random value."""
    if value.earlier is None:
        return value.first
    if value.is_pem:
        may_keep = keeps_pem
    else:
        may_keep = value.is_word or not value.is_edited
    return value.earlier if may_keep else value.first


def _texts(value: object, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """Yield (path, text) for every string in a document."""
    if isinstance(value, str):
        yield path, value
    for step, item in _children(value):
        yield from _texts(item, (*path, step))


def _children(value: Any) -> Iterator[tuple[object, Any]]:
    """Yield (path component, item) for each item of a dict or list."""
    if isinstance(value, dict):
        yield from value.items()
    elif isinstance(value, list):
        for index, item in enumerate(value):
            name = item.get("name") if isinstance(item, dict) else None
            step = ("name", name) if isinstance(name, str) else index
            yield step, item


def _is_encoded(document: Document, path: Path) -> bool:
    return document["kind"] == "Secret" and path[0] == "data"


def _decode(document: Document, path: Path, text: str) -> str:
    if not _is_encoded(document, path):
        return text
    try:
        content = b64decode(text)
    except binascii.Error:  # the API server reports it
        return text
    return content.decode(errors="surrogateescape")


def _write(document: Document, path: Path, text: str) -> None:
    parent: Any = document
    for step in path[:-1]:
        parent = dict(_children(parent))[step]
    if _is_encoded(document, path):
        content = text.encode(errors="surrogateescape")
        text = b64encode(content).decode()
    parent[path[-1]] = text
