"""Changes the names and versions of images. This module is pure (it does no I/O)."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from knarr.containers.image_names import split_name
from knarr.ctl.lib.kustomize.field_specs import FieldSpec, Location, locate
from knarr.ctl.lib.kustomize.resource import KustomizeError, Resources
from knarr.formats import patterns

_REST = r"(:[a-zA-Z0-9_.{}-]*)?(@[a-zA-Z0-9]+([.+_-][a-zA-Z0-9]+)*:[a-zA-Z0-9_.{}-]*)?"


def set_images(resources: Resources, overrides: Sequence[Mapping[str, Any]], specs: Sequence[FieldSpec]) -> None:
    """Apply a kustomization's ``images`` overrides to all containers and to the fields in ``specs``."""
    if not overrides:
        return
    locations = [
        (parent, key)
        for resource in resources
        if resource.type.kind != "CustomResourceDefinition"
        for parent, key in (*_in_containers(resource.data), *(location for _, location in locate(resource, specs)))
        if isinstance(parent[key], str)
    ]
    for override in overrides:
        try:
            pattern = patterns.regex(f"^{override.get('name') or ''}{_REST}$")
            matches = [(parent, key) for parent, key in locations if patterns.has_match(pattern, parent[key])]
        except patterns.PatternError as err:
            raise KustomizeError(f"images: {override.get('name')!r} is not a valid regular expression: {err}") from err
        for parent, key in matches:
            parent[key] = _new_image(parent[key], override)


def _in_containers(node: object) -> Iterator[Location]:
    if isinstance(node, list):
        for item in node:
            yield from _in_containers(item)
    if not isinstance(node, dict):
        return
    for key, value in node.items():
        yield from _in_containers(value)
        if key in ("containers", "initContainers") and isinstance(value, list):
            yield from ((item, "image") for item in value if isinstance(item, dict) and "image" in item)


def _new_image(image: str, override: Mapping[str, Any]) -> str:
    name, tag, digest = split_name(image)
    name = override.get("newName") or name
    new_tag, new_digest, suffix = (override.get(key) or "" for key in ("newTag", "digest", "tagSuffix"))
    if new_tag or new_digest:
        tag = new_tag
        digest = new_digest
    elif suffix:
        tag = tag + suffix
        digest = ""
    return name + (f":{tag}" if tag else "") + (f"@{digest}" if digest else "")
