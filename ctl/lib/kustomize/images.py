"""Changes the names and versions of images. Pure."""

import re
from collections.abc import Mapping
from typing import Any

from ctl.lib.kustomize.field_specs import IMAGES, change
from ctl.lib.kustomize.resource import Resource
from knarr.image_names import split_name

_REST = r"(:[a-zA-Z0-9_.{}-]*)?(@[a-zA-Z0-9]+([.+_-][a-zA-Z0-9]+)*:[a-zA-Z0-9_.{}-]*)?"


def set_image(resource: Resource, override: Mapping[str, Any]) -> None:
    """Change the images named ``override["name"]`` in all container lists of the object."""

    def rename(value: Any) -> Any:
        return new_image(value, override) if isinstance(value, str) else value

    if resource.type.kind != "CustomResourceDefinition":
        _in_containers(resource.data, rename)
        change(resource, IMAGES, rename)


def _in_containers(node: Any, rename: Any) -> None:
    if isinstance(node, list):
        for item in node:
            _in_containers(item, rename)
    if not isinstance(node, dict):
        return
    for key, value in node.items():
        _in_containers(value, rename)
        if key in ("containers", "initContainers") and isinstance(value, list):
            for item in value:
                if isinstance(item, dict) and "image" in item:
                    item["image"] = rename(item["image"])


def new_image(image: str, override: Mapping[str, Any]) -> str:
    """Return ``image`` with its new name, tag or digest, if ``override`` matches it."""
    try:
        if not re.fullmatch(f"{override.get('name') or ''}{_REST}", image):
            return image
    except re.error:
        return image
    name, tag, digest = split_name(image)
    name = override.get("newName") or name
    new_tag, new_digest, suffix = (override.get(key) or "" for key in ("newTag", "digest", "tagSuffix"))
    if new_tag or new_digest:
        tag, digest = new_tag, new_digest
    elif suffix:
        tag, digest = tag + suffix, ""
    return name + (f":{tag}" if tag else "") + (f"@{digest}" if digest else "")
