"""Parses and applies the ``--filter`` option of the image commands."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from knarr.cri_runtime.images import docker_format
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.ctl.client.images.client import pb
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing.durations import parse_since

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2 import Image
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

KEYS = ("dangling", "reference", "label", "label!", "before", "since", "until")


async def filter_images(images: ImagesStub, candidates: Sequence[Image], filters: Sequence[str]) -> list[Image]:
    """Return the images that match all filters. Raises CtlError.

    A ``reference`` filter also removes each image's non-matching names.
    """
    parsed: dict[str, list[str]] = {}
    for text in filters:
        key, equals, value = text.partition("=")
        if key not in KEYS or not equals:
            fail(f"invalid filter '{text}': expected KEY=VALUE, where KEY is one of {', '.join(KEYS)}")
        parsed.setdefault(key, []).append(value)

    async def inspect(name: str) -> pb.InspectResponse:
        response: pb.InspectResponse = await images.Inspect(pb.InspectRequest(image=name))
        return response

    try:
        return await docker_format.filter_images(
            candidates, parsed, inspect, min(map(parse_since, parsed.get("until", ())), default=None)
        )
    except ImageInputError as err:
        fail(str(err))
