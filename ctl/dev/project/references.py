"""Finds image references outside the ``image`` fields of an object's containers.

An operator may take an image name from a custom resource, a variable, an argument or a ConfigMap. No schema says which
strings are images, and ``api`` could just as well be a hostname. A string is therefore treated as an image only in
these cases:

- The field's name ends with "image" or matches ``RELATED_IMAGE_*``, as in ``WORKER_IMAGE=api``.
- The value has a tag, and also a slash or a version number, as in ``me/api:main`` or ``api:1.2``.

References with a digest are ignored. The tag, registry and pull policy may be in sibling fields. This module is pure
(it does no I/O).
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple

from knarr.containers.image_names import repository_of, split_host, split_name
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import containers_in

_COMPONENT = r"[a-z0-9]+(?:[._-]+[a-z0-9]+)*"
_IMAGE = re.compile(
    r"(?:ko://)?(?:[\w.-]+(?::\d+)?/)?"  # the registry
    rf"{_COMPONENT}(?:/{_COMPONENT})*"
    r"(?::\w[\w.-]*)?"  # the tag
)
_IMAGE_NAME = re.compile(r"(?P<stem>.*(?:image|img))(?:s|name|ref|reference|repository|repo)?|relatedimage.+")
"""Matches field names that denote an image. The name must be lowercase and without separators."""
_VERSION = re.compile(r"latest|v\d+|v?\d+\.\d+.*")
_ASSIGNMENT = re.compile(
    r"(?<![\w./:-])(?P<name>[\w.-]+)"
    r'(?:=|"?: +|":)'  # as in a flag, in YAML or in JSON
    r"""["']?(?P<value>[\w./:@-]+)(?=["'\s,}]|$)"""
)
_SKIPPED_FIELDS = ("metadata", "status", "selector", "matchLabels", "matchExpressions", "nodeSelector")
_SKIPPED_KINDS = ("CustomResourceDefinition", "Service", "Ingress", "HTTPRoute", "GRPCRoute")


class Certainty(Enum):
    """The kind of evidence that a string is an image reference."""

    NAMED = auto()
    TAGGED = auto()
    DOUBTFUL = auto()
    """The string might be an image. It is never replaced, but causes a warning if it matches a built image."""


class _Field(NamedTuple):
    """A writable reference to a string inside a dict or a list."""

    holder: Any
    key: str | int

    def get(self) -> str:
        return str(self.holder[self.key] or "")

    def set(self, value: str) -> None:
        self.holder[self.key] = value

    def splice(self, start: int, end: int, value: str) -> None:
        """Replace the characters ``[start, end)``."""
        text = self.get()
        self.set(text[:start] + value + text[end:])


@dataclass(frozen=True)
class Reference:
    """An image reference in a document. ``name`` is the field, variable or flag that holds the reference."""

    image: str
    name: str
    certainty: Certainty
    replace: Callable[[str], None]
    """A function that replaces this reference in the document with another image name."""


def find_references(document: Document) -> list[Reference]:
    """Return an object's image references, excluding the ``image`` fields of its containers.

    Replace them in the returned order, so that the offsets of references within the same string stay valid.
    """
    if document["kind"] in _SKIPPED_KINDS:
        return []
    container_ids = {id(container) for container in containers_in(document)}
    content = {key: value for key, value in document.items() if isinstance(value, dict | list)}
    top_fields = _named_fields(document)
    top_fields.pop("apiVersion", None)
    top_fields.pop("kind", None)
    return [*_in_fields(top_fields, ""), *_walk(content, "", container_ids, set())]


def named_images(documents: Sequence[Document]) -> list[str]:
    """Return the sorted images found in fields with image-like names, such as ``WORKER_IMAGE``."""
    references = [reference for document in documents for reference in find_references(document)]
    return sorted({reference.image for reference in references if reference.certainty is Certainty.NAMED})


def replace_references(document: Document, build_of: Callable[[str], str | None]) -> set[str]:
    """Replace the image references in ``document`` with locally built images, and return the new image names."""
    inserted = set()
    for reference in find_references(document):
        if reference.certainty is not Certainty.DOUBTFUL and (image := build_of(repository_of(reference.image))):
            reference.replace(image)
            inserted.add(image)
    return inserted


def _walk(value: object, parent: str, containers: set[int], visited: set[int]) -> Iterator[Reference]:
    """Yield the image references in ``value`` recursively. ``containers`` and ``visited`` hold ``id()`` values."""
    if id(value) in visited:  # through a YAML alias
        return
    visited.add(id(value))
    if isinstance(value, dict):
        fields = _named_fields(value)
        if id(value) in containers:
            fields.pop("image", None)
        if isinstance(value.get("name"), str):  # a variable, which the list has handled
            fields.pop("value", None)
        yield from _in_fields(fields, parent)
        for key, item in value.items():
            if key not in _SKIPPED_FIELDS:
                yield from _walk(item, str(key), containers, visited)
    elif isinstance(value, list):
        yield from _in_fields(_variables(value), "")
        for index, item in enumerate(value):
            if isinstance(item, str):
                name = _flag_before(value, index) or parent
                yield from _in_string(name, _Field(value, index), {}, "")
            else:
                yield from _walk(item, parent, containers, visited)


def _variables(items: Sequence[object]) -> dict[str, _Field]:
    """Return the value field of each list item that looks like an environment variable, keyed by name."""
    fields = {}
    for item in items:
        if isinstance(item, dict) and "name" in item and isinstance(item.get("value"), str):
            fields[str(item["name"])] = _Field(item, "value")
    return fields


def _flag_before(arguments: Sequence[object], index: int) -> str:
    """Return the flag whose value is at ``index``, or an empty string."""
    previous = str(arguments[index - 1]) if index else ""
    expects_value = previous.startswith("-") and "=" not in previous
    return previous if expects_value else ""


def _named_fields(mapping: Mapping[str, object]) -> dict[str, _Field]:
    scalars = (key for key, value in mapping.items() if not isinstance(value, dict | list))
    return {str(key): _Field(mapping, key) for key in scalars}


def _in_fields(fields: Mapping[str, _Field], parent: str) -> Iterator[Reference]:
    siblings = {_normalize(name): field for name, field in fields.items()}
    for name, field in fields.items():
        if isinstance(field.holder[field.key], str):
            yield from _in_string(name, field, siblings, parent)


def _in_string(name: str, field: _Field, siblings: Mapping[str, _Field], parent: str) -> Iterator[Reference]:
    text = field.get()
    if not _IMAGE.fullmatch(text):
        yield from _in_text(field)
        return
    if name in ("repository", "name", "reference") and _match_image_name(parent):
        name = parent  # the field is a part of an image, as image.repository is
    if match := _match_image_name(name):
        yield _with_siblings(name, field, siblings, match["stem"] or "")
    elif certainty := _classify_unnamed(name, text):
        yield Reference(text, name, certainty, field.set)


def _in_text(field: _Field) -> Iterator[Reference]:
    """Yield the image references embedded in a string, such as a script or a configuration file.

    They are yielded from last to first, so that a replacement does not shift the remaining offsets.
    """
    assignments = list(_ASSIGNMENT.finditer(field.get()))
    for assignment in reversed(assignments):
        name = assignment["name"]
        value = assignment["value"]
        certainty = Certainty.NAMED if _match_image_name(name) else _classify_unnamed(name, value)
        if certainty and _IMAGE.fullmatch(value):
            start, end = assignment.span("value")
            yield Reference(value, name, certainty, partial(field.splice, start, end))


def _match_image_name(name: str) -> re.Match[str] | None:
    return _IMAGE_NAME.fullmatch(_normalize(name))


def _classify_unnamed(name: str, value: str) -> Certainty | None:
    repository, tag, _ = split_name(value)
    if tag and ("/" in repository or _VERSION.fullmatch(tag)):
        return Certainty.TAGGED
    if "/" in repository or "image" in name.lower():
        return Certainty.DOUBTFUL
    return None


def _with_siblings(name: str, field: _Field, siblings: Mapping[str, _Field], stem: str) -> Reference:
    def find(word: str) -> _Field | None:
        return siblings.get(stem + word) or siblings.get(f"image{word}") or siblings.get(word)

    _, own_tag, _ = split_name(field.get())
    tag = None if own_tag else find("tag")
    registry = find("registry") if tag else None
    policy = find("pullpolicy")

    def replace(image: str) -> None:
        repository, new_tag, _ = split_name(image)
        if registry and registry.get():
            host, repository = split_host(repository)
            registry.set(host)
        field.set(repository if tag else image)
        if tag:
            tag.set(new_tag)
        if policy and policy.get() == "Always":  # no registry has the build
            policy.set("IfNotPresent")

    prefix = f"{registry.get()}/" if registry and registry.get() else ""
    suffix = f":{tag.get()}" if tag and tag.get() else ""
    return Reference(prefix + field.get() + suffix, name, Certainty.NAMED, replace)


def _normalize(name: str) -> str:
    return re.sub(r"[^a-z0-9]", "", name.lower())
