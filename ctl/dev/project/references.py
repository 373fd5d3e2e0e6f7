"""Finds the images that an object names outside the containers of its pod template. Pure.

An operator starts pods with an image from a custom resource, a variable, an argument or a ConfigMap. No schema says
which strings are images: ``api`` may as well be a host, and ``api:app`` a Python object. So a string counts only if:

| its name | and its value | for example |
| --- | --- | --- |
| ends with "image", or is ``RELATED_IMAGE_*`` | is any image name | ``WORKER_IMAGE=api``, ``--image api`` |
| is any other | has a tag, and a slash or a version | ``WORKER=me/api:main``, ``--worker=api:1.2`` |

A name with a digest is left alone. The tag, the registry and the pull policy may be in fields beside the name.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, NamedTuple

from knarr.containers.image_names import repository_of, split_host, split_name
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import containers_of, template_of

_COMPONENT = r"[a-z0-9]+(?:[._-]+[a-z0-9]+)*"
_IMAGE = re.compile(rf"(?:ko://)?(?:[\w.-]+(?::\d+)?/)?{_COMPONENT}(?:/{_COMPONENT})*(?::\w[\w.-]*)?")
_IMAGE_NAME = re.compile(r"(?P<stem>.*(?:image|img))(?:s|name|ref|reference|repository|repo)?|relatedimage.+")
"""For a name in lower case, without separators."""
_VERSION = re.compile(r"latest|v\d+|v?\d+\.\d+.*")
_ASSIGNMENT = re.compile(r"""(?<![\w./:-])(?P<name>[\w.-]+)(?:=|"?: +|":)["']?(?P<value>[\w./:@-]+)(?=["'\s,}]|$)""")
_SKIPPED_FIELDS = ("metadata", "status", "selector", "matchLabels", "matchExpressions", "nodeSelector")
_SKIPPED_KINDS = ("CustomResourceDefinition", "Service", "Ingress", "HTTPRoute", "GRPCRoute")


class Certainty(Enum):
    """Why a string is taken for an image."""

    NAMED = auto()
    TAGGED = auto()
    DOUBTFUL = auto()
    """It is not replaced, but deserves a warning if an image of that name is built."""


class _Field(NamedTuple):
    """A string in a mapping or a list."""

    holder: Any
    key: str | int

    def get(self) -> str:
        return str(self.holder[self.key] or "")

    def set(self, value: str) -> None:
        self.holder[self.key] = value


@dataclass(frozen=True)
class Reference:
    """One mention of an image. ``name`` is that of its field, variable or flag."""

    image: str
    name: str
    certainty: Certainty
    replace: Callable[[str], None]
    """Writes another image into the document."""


def find_references(document: Document) -> list[Reference]:
    """The references of an object. Replace them in this order, since one string may have several."""
    if document["kind"] in _SKIPPED_KINDS:
        return []
    template = template_of(document)
    containers = {id(container) for container in containers_of(template)} if template else set()
    content = {key: value for key, value in document.items() if isinstance(value, dict | list)}
    own = {name: field for name, field in _named_fields(document).items() if name not in ("apiVersion", "kind")}
    return [*_in_fields(own, ""), *_walk(content, "", containers, set())]


def named_images(documents: Sequence[Document]) -> list[str]:
    """The references whose names say that they are images, in alphabetical order."""
    references = (reference for document in documents for reference in find_references(document))
    return sorted({reference.image for reference in references if reference.certainty is Certainty.NAMED})


def replace_references(document: Document, build_of: Callable[[str], str | None]) -> set[str]:
    """Insert the build of each repository that has one, and return the inserted images."""
    inserted = set()
    for reference in find_references(document):
        if reference.certainty is not Certainty.DOUBTFUL and (image := build_of(repository_of(reference.image))):
            reference.replace(image)
            inserted.add(image)
    return inserted


def _walk(value: object, parent: str, containers: set[int], visited: set[int]) -> Iterator[Reference]:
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
        variables = [item for item in value if isinstance(item, dict) and isinstance(item.get("value"), str)]
        yield from _in_fields({str(item["name"]): _Field(item, "value") for item in variables if "name" in item}, "")
        for index, item in enumerate(value):
            if isinstance(item, str):
                flag = str(value[index - 1]) if index else ""
                name = flag if flag.startswith("-") and "=" not in flag else parent
                yield from _in_string(name, _Field(value, index), {}, "")
            else:
                yield from _walk(item, parent, containers, visited)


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
    is_part = name in ("repository", "name", "reference") and bool(_IMAGE_NAME.fullmatch(_normalize(parent)))
    if not _IMAGE.fullmatch(text):
        yield from _in_text(field)
    elif match := _IMAGE_NAME.fullmatch(_normalize(parent if is_part else name)):
        yield _with_siblings(parent if is_part else name, field, siblings, match["stem"] or "")
    elif certainty := _judge_unnamed(name, text):
        yield Reference(text, name, certainty, field.set)


def _in_text(field: _Field) -> Iterator[Reference]:
    """In a flag with a value, a script, or a configuration file. The last comes first, so that positions stay valid."""
    for match in reversed([*_ASSIGNMENT.finditer(field.get())]):
        name, value = match["name"], match["value"]
        certainty = Certainty.NAMED if _IMAGE_NAME.fullmatch(_normalize(name)) else _judge_unnamed(name, value)

        def replace(image: str, span: tuple[int, int] = match.span("value")) -> None:
            field.set(field.get()[: span[0]] + image + field.get()[span[1] :])

        if certainty and _IMAGE.fullmatch(value):
            yield Reference(value, name, certainty, replace)


def _judge_unnamed(name: str, value: str) -> Certainty | None:
    repository, tag, _ = split_name(value)
    if tag and ("/" in repository or _VERSION.fullmatch(tag)):
        return Certainty.TAGGED
    return Certainty.DOUBTFUL if "/" in repository or "image" in name.lower() else None


def _with_siblings(name: str, field: _Field, siblings: Mapping[str, _Field], stem: str) -> Reference:
    def find(word: str) -> _Field | None:
        return siblings.get(stem + word) or siblings.get(f"image{word}") or siblings.get(word)

    is_split = not split_name(field.get())[1]
    tag = find("tag") if is_split else None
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
