"""Implements kustomize's ConfigMap and Secret generators, including the hash suffixes of their names."""

import base64
import hashlib
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from knarr.control.commands.output import json_text
from knarr.ctl.lib.console.envfiles import env_lines
from knarr.ctl.lib.console.text_files import limit_total
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.resource import KustomizeError, Resource, Resources
from knarr.ctl.lib.kustomize.scalars import as_text, to_json
from knarr.formats.text import UTF16_MARKS

LINE = 70
"""Characters per line of base64."""
_KEY = re.compile(r"[-._a-zA-Z0-9]+")
_LETTERS = str.maketrans("013ae", "ghkmt")
"""Replaces characters so that no hash looks like a word."""

Read = Callable[[str], bytes]


def generate(kind: str, args: Mapping[str, Any], defaults: Mapping[str, Any], read: Read) -> Resource:
    """Build a ConfigMap or Secret from a generator entry. ``defaults`` is the kustomization's generatorOptions."""
    options = args.get("options") or {}
    if not args.get("name"):
        raise KustomizeError(f"{kind}: a generator needs a name")
    metadata = {"name": args["name"], **({"namespace": args["namespace"]} if args.get("namespace") else {})}
    for member in ("labels", "annotations"):
        if combined := {**(defaults.get(member) or {}), **(options.get(member) or {})}:
            metadata[member] = combined
    data: dict[str, Any] = {"apiVersion": "v1", "kind": kind, "metadata": metadata}
    if kind == "Secret":
        data["type"] = args.get("type") or "Opaque"
        data["data"] = {}
    for key, value in limit_total(_contents(args, read)):
        if not _KEY.fullmatch(key):
            raise KustomizeError(f"{args['name']}: {key!r} is not a valid key: use letters, digits, '-', '_' and '.'")
        if any(key in (data.get(member) or {}) for member in ("data", "binaryData")):
            raise KustomizeError(f"{args['name']}: duplicate key {key}")
        member, text = _as_member(kind, value)
        data.setdefault(member, {})[key] = text
    if options.get("immutable") or defaults.get("immutable"):
        data["immutable"] = True
    is_hashed = not (options.get("disableNameSuffixHash") or defaults.get("disableNameSuffixHash"))
    return Resource(data, behavior=args.get("behavior") or "", is_hashed=is_hashed)


def _as_member(kind: str, value: bytes) -> tuple[str, str]:
    if kind == "Secret":
        return "data", _encode_base64(value)
    try:
        return "data", value.decode()
    except UnicodeDecodeError:
        return "binaryData", _encode_base64(value)


def _encode_base64(value: bytes) -> str:
    text = base64.b64encode(value).decode()
    if len(text) < LINE:
        return text
    # kustomize wraps the text in this way, and the line breaks are part of the hash in the object's name.
    return "".join(f"{text[at : at + LINE]}\n" for at in range(0, len(text), LINE))


def _contents(args: Mapping[str, Any], read: Read) -> Iterator[tuple[str, bytes]]:
    for name in [*(args.get("envs") or []), *([args["env"]] if args.get("env") else [])]:
        content = read(name)
        if content.startswith(UTF16_MARKS):
            Difference.ENCODING.warn(name)
        try:
            lines = list(env_lines(content))
        except ValueError as err:
            raise KustomizeError(f"{name}: {err}") from err
        for line in lines:
            key, _, value = line.partition("=")
            yield key, value.encode()
    for text in args.get("literals") or []:
        key, equals, value = text.partition("=")
        if not key or not equals:
            raise KustomizeError(f"invalid literal source {text}, expected key=value")
        is_quoted = len(value) > 1 and value[0] == value[-1] and value[0] in "'\""
        yield key, (value[1:-1] if is_quoted else value).encode()
    for text in args.get("files") or []:
        key, equals, name = text.rpartition("=")
        if (equals and not (key and name)) or "=" in key:
            raise KustomizeError(f"{text}: a file source must be FILE or KEY=FILE")
        yield key or name.rpartition("/")[2], read(name)


def add_hashes(resources: Resources) -> None:
    """Append the hash of its content to the name of each generated object."""
    for resource in resources:
        if resource.is_hashed:
            resource.remember()
            resource.metadata["name"] = f"{resource.name}-{hash_of(resource)}"
            resources.index(resource)


def hash_of(resource: Resource) -> str:
    """The hash of a ConfigMap or Secret for its name, which changes with its content."""
    data = to_json(resource.data)
    # The name is empty in kustomize's hash too, and both programs must give an object the same suffix.
    hashed = {"kind": data["kind"], "name": "", "data": data.get("data", "")}
    if data["kind"] == "Secret":
        hashed["type"] = data.get("type", "")
    for member in ("binaryData", "stringData"):
        if isinstance(data.get(member), dict):
            hashed[member] = data[member]
    return name_hash(hashed)


def name_hash(content: Mapping[str, Any]) -> str:
    """The suffix that kustomize and kubectl derive from these fields of an object."""
    return hashlib.sha256(json_text(content).encode()).hexdigest()[:10].translate(_LETTERS)


def add_generated(resources: Resources, generated: Resource) -> None:
    """Add a generated object, or merge it with or substitute it for an existing object, as its ``behavior`` says."""
    matches = resources.with_id(generated.id)
    if not matches and generated.behavior in ("merge", "replace"):
        raise KustomizeError(f"{generated.id} does not exist: there is nothing to {generated.behavior}")
    if not matches:
        resources.add([generated])
        return
    if len(matches) > 1:
        raise KustomizeError(
            f"{generated.id}: several objects have or had this name: {', '.join(str(e.id) for e in matches)}"
        )
    if generated.behavior not in ("merge", "replace"):
        raise KustomizeError(f"{generated.id} exists: set behavior to merge or replace")
    old = matches[0]
    metadata = {**generated.metadata, "name": old.name}
    for member in ("labels", "annotations"):
        if combined := _combine(old.metadata.get(member), generated.metadata.get(member)):
            metadata[member] = combined
    if old.namespace:
        metadata["namespace"] = old.namespace
    data = {**generated.data, "metadata": metadata}
    if generated.behavior == "merge":
        for member in ("data", "binaryData"):
            if combined := _combine(old.data.get(member), generated.data.get(member)):
                data[member] = combined
    old.data = data
    old.is_hashed = old.is_hashed and generated.is_hashed


def _combine(old: Mapping[str, object] | None, new: Mapping[str, object] | None) -> dict[str, str]:
    return {key: as_text(value) for key, value in {**(old or {}), **(new or {})}.items()}
