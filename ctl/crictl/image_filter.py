"""Filters images in the same way as crictl's ``--filter`` flag (cmd/crictl/image.go in cri-tools).

The conditions are applied in order. ``since=IMAGE`` keeps the images listed above IMAGE, and ``before=IMAGE`` keeps the
images listed below it. This module is pure (it does no I/O).
"""

from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING

from knarr.ctl.lib.errors import CtlError
from knarr.formats import patterns

if TYPE_CHECKING:
    from knarr.protos.cri import runtime_pb2 as pb


def filter_images(images: Sequence[pb.Image], conditions: Sequence[str]) -> list[pb.Image]:
    """The images that meet every condition. Raises CtlError."""
    matches = list(images)
    for condition in conditions:
        name, _, value = condition.partition("=")
        if name not in FILTERS:
            raise CtlError(f"unknown filter {condition}: use dangling=, reference=, before= or since=")
        matches = FILTERS[name](matches, value)
    return matches


def _filter_dangling(images: list[pb.Image], value: str) -> list[pb.Image]:
    return [image for image in images if value == ("false" if image.repo_tags else "true")]


def _reference(images: list[pb.Image], value: str) -> list[pb.Image]:
    try:
        pattern = patterns.regex(value)
    except patterns.PatternError as err:
        raise CtlError(f"reference={value}: {err}") from err
    return [image for image in images if patterns.has_match(pattern, _name(image))]


def _since(images: list[pb.Image], value: str) -> list[pb.Image]:
    return list(takewhile(lambda image: not _matches_reference(image, value), images))


def _before(images: list[pb.Image], value: str) -> list[pb.Image]:
    return _since(images[::-1], value)[::-1]


def _name(image: pb.Image) -> str:
    return image.repo_digests[0].partition("@")[0] if image.repo_digests else "<none>"


def _matches_reference(image: pb.Image, value: str) -> bool:
    if "@" in value:
        return bool(image.repo_digests) and image.repo_digests[0].startswith(value)
    if ":" in value:
        return value in image.repo_tags
    return bool(image.id.startswith(value) or image.id.removeprefix("sha256:").startswith(value))


FILTERS: dict[str, Callable[[list[pb.Image], str], list[pb.Image]]] = {
    "dangling": _filter_dangling,
    "reference": _reference,
    "since": _since,
    "before": _before,
}
