"""Filters images like docker's ``--filter``."""

import json
import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from ctl.cri.log_format import parse_since
from ctl.errors import fail
from ctl.image.contract import pb
from ctl.image.group import familiar

if TYPE_CHECKING:
    from protos.knarr.images_pb2 import Image
    from protos.knarr.images_pb2_grpc import ImagesStub

KEYS = ("dangling", "reference", "label", "before", "since", "until")


async def matching(images: "ImagesStub", listed: Sequence["Image"], filters: Sequence[str]) -> list["Image"]:
    """The images of ``listed`` that match all filters. With a ``reference`` filter, they have only the matching names.
    Raises CtlError."""
    chosen = list(listed)
    references = [text.partition("=")[2] for text in filters if text.startswith("reference=")]
    if references:
        chosen = [named for image in chosen if (named := _named(image, references))]
    for text in filters:
        key, equals, value = text.partition("=")
        if key not in KEYS or not equals:
            fail(f"invalid filter '{text}': KEY=VALUE is expected, KEY one of {', '.join(KEYS)}")
        if key == "label":
            chosen = [image for image in chosen if _has_label(await _labels(images, image), value)]
        elif key != "reference":
            chosen = list(filter(await _test(images, key, value), chosen))
    return chosen


async def _test(images: "ImagesStub", key: str, value: str) -> Callable[["Image"], bool]:
    if key == "dangling":
        if value.lower() not in ("true", "false", "1", "0"):
            fail(f"invalid filter 'dangling={value}': true or false is expected")
        dangling = value.lower() in ("true", "1")
        return lambda image: dangling == (not image.repo_tags)
    if key == "until":
        end = parse_since(value)
        return lambda image: image.created_s < end
    moment = (await images.Inspect(pb.InspectRequest(image=value))).image.created_s
    return lambda image: image.created_s < moment if key == "before" else image.created_s > moment


async def _labels(images: "ImagesStub", image: "Image") -> dict[str, str]:
    answer = await images.Inspect(pb.InspectRequest(image=image.id))
    config: dict[str, Any] = json.loads(answer.config or b"{}")
    return (config.get("config") or {}).get("Labels") or {}


def _has_label(labels: dict[str, str], wanted: str) -> bool:
    name, equals, value = wanted.partition("=")
    return name in labels and (not equals or labels[name] == value)


def _named(image: "Image", patterns: Sequence[str]) -> "Image | None":
    """The image with only those names that match a pattern, with or without their tag; None if there are none."""

    def means(name: str) -> bool:
        short = familiar(name)
        repository = short.partition("@")[0] if "@" in short else short.rpartition(":")[0]
        return any(re.fullmatch(_regex(pattern), text) for pattern in patterns for text in (short, repository))

    tags, digests = [*filter(means, image.repo_tags)], [*filter(means, image.repo_digests)]
    if not tags and not digests:
        return None
    return pb.Image(
        id=image.id,
        repo_tags=tags,
        repo_digests=digests,
        created_s=image.created_s,
        size_bytes=image.size_bytes,
        artifact_type=image.artifact_type,
    )


def _regex(pattern: str) -> str:
    """The regular expression for a glob of Go's ``path.Match``, in which no wildcard matches a slash."""
    pieces = re.findall(r"\*|\?|\[[^\]]+\]|.", pattern)
    return "".join({"*": "[^/]*", "?": "[^/]"}.get(p, p if len(p) > 1 else re.escape(p)) for p in pieces)
