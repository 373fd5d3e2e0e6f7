"""Implements Docker's image filters and inspect format for ``ctl image`` and the Docker API."""

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.images.oci.reference import parse
from knarr.formats import wildcards
from knarr.formats.rfc3339 import docker_time

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2 import HistoryEntry, Image, InspectResponse


async def filter_images(
    images: Sequence[Image],
    filters: Mapping[str, Sequence[str]],
    inspect: Callable[[str], Awaitable[InspectResponse]],
    until_s: float | None = None,
) -> list[Image]:
    """Return the images that match all filters and were created before ``until_s``. Raises ImageInputError.

    The ``reference`` filter also removes non-matching names from each image, in place. ``inspect`` is called to look up
    an image's exact creation time.
    """
    ends = [_created_s(await inspect(name)) for name in filters.get("before", ())]
    ends += [] if until_s is None else [until_s]
    starts = [_created_s(await inspect(name)) for name in filters.get("since", ())]
    created: dict[str, float] = {}
    for image in images:  # a message has only whole seconds, but a script can create several images in a second
        is_close = any(abs(image.created_s - bound) < 1 for bound in (*starts, *ends))
        created[image.id] = _created_s(await inspect(image.id)) if is_close else image.created_s
    dangling = {_parse_bool(value) for value in filters.get("dangling", ())}
    patterns = filters.get("reference", ())
    if malformed := next(filter(wildcards.is_malformed, patterns), ""):
        raise ImageInputError(f"invalid filter 'reference={malformed}': syntax error in pattern")

    def is_match(image: Image) -> bool:
        labels = {text for name, value in dict(image.labels).items() for text in (name, f"{name}={value}")}
        return (
            all(created[image.id] < end for end in ends)
            and all(created[image.id] > start for start in starts)
            and dangling <= {not image.repo_tags}
            and labels.issuperset(filters.get("label", ()))
            and not ("label!" in filters and labels.issuperset(filters["label!"]))
            and (not patterns or _keep_names(image, patterns))
        )

    return [*filter(is_match, images)]


def _created_s(response: InspectResponse) -> float:
    try:
        return datetime.fromisoformat(json.loads(response.config)["created"]).timestamp()
    except ValueError, KeyError, TypeError:
        return response.image.created_s


def _parse_bool(value: str) -> bool:
    if value.lower() not in ("true", "false", "1", "0"):
        raise ImageInputError(f"invalid filter 'dangling={value}': expected true or false")
    return value.lower() in ("true", "1")


def _keep_names(image: Image, patterns: Sequence[str]) -> bool:
    """Remove the image's tags and digests that match no pattern, and return whether any remain."""

    def is_match(name: str) -> bool:
        texts = (familiar(name), repository(name))
        return any(wildcards.matches(pattern, text) for pattern in patterns for text in texts)

    for names in (image.repo_tags, image.repo_digests):
        if names:
            names[:] = [*filter(is_match, names)]
    return bool(image.repo_tags or image.repo_digests)


def familiar(name: str) -> str:
    """Shorten an image name, for example ``docker.io/library/nginx:1`` to ``nginx:1``."""
    return parse(name).familiar


def repository(name: str) -> str:
    """The short form of a name, without tag and digest."""
    return familiar(parse(name).name)


def document_of(response: InspectResponse, steps: Sequence[HistoryEntry] = ()) -> dict[str, Any]:
    """What ``docker image inspect`` shows, without the fields that the image does not set.

    ``steps`` is the image's history, in which its parent is found.
    """
    image = response.image
    config = json.loads(response.config)
    rootfs = config.get("rootfs") or {}
    history = config.get("history") or [{}]
    optional = {
        "Comment": config.get("comment") or history[-1].get("comment"),
        "Created": config.get("created"),
        "Author": config.get("author"),
        "Variant": config.get("variant"),
        "DockerVersion": config.get("docker_version"),
    }
    return {
        "Id": image.id,
        "Parent": steps[1].id if len(steps) > 1 else "",
        "RepoTags": [*map(familiar, image.repo_tags)],
        "RepoDigests": [*map(familiar, image.repo_digests or response.index_digests)],
        **{name: value for name, value in optional.items() if value},
        "Architecture": config.get("architecture", ""),
        "Os": config.get("os", ""),
        "Size": image.size_bytes,
        "Config": config.get("config") or {},
        "RootFS": {"Type": rootfs.get("type", "layers"), "Layers": rootfs.get("diff_ids") or []},
        "GraphDriver": {"Data": None, "Name": "overlayfs"},
        "Metadata": {"LastTagTime": docker_time(response.tagged_ns)},
    }
