"""Lists and inspects images in the format of each API version, and prunes them."""

from collections import Counter
from functools import partial

from knarr.containers.docker_responses import ImageSummary, PruneReport
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest, NotFound
from knarr.cri_runtime.engine.filters import Filters
from knarr.cri_runtime.engine.images.names import find, inspect, report_removal
from knarr.cri_runtime.engine.model.response_types import JsonObject
from knarr.cri_runtime.images.docker_format import document_of, familiar, filter_images
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.images.oci import schemas
from knarr.formats import go_json
from knarr.protos.knarr import images_pb2 as pb

LIST_FILTERS = ("before", "dangling", "label", "label!", "reference", "since", "until")
PRUNE_FILTERS = ("dangling", "label", "label!", "until")
_CONFIG: JsonObject = {
    **dict.fromkeys(("Cmd", "Entrypoint", "Env", "Labels", "OnBuild", "Volumes")),
    **dict.fromkeys(("User", "WorkingDir"), ""),
}
_CONFIG_BEFORE_1_50: JsonObject = {
    **dict.fromkeys(("Hostname", "Domainname", "Image"), ""),
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "Tty", "OpenStdin", "StdinOnce"), False),
    **_CONFIG,
}

Version = tuple[int, ...]


async def all_images(engine: Engine, with_blobs: bool = False) -> list[pb.Image]:
    """The images of the store, newest first, without artifacts."""
    response = await engine.images.List(pb.ListRequest(with_blobs=with_blobs))
    return [image for image in response.images if not image.artifact_type]


async def _filter_images(
    engine: Engine, images: list[pb.Image], filters: Filters, names: tuple[str, ...]
) -> list[pb.Image]:
    values = {name: filters.get(name) for name in names if name in filters}
    try:
        return await filter_images(images, values, partial(inspect, engine), filters.until() / 1e9)
    except ImageInputError as err:
        raise BadRequest(str(err)) from None


async def summaries(
    engine: Engine, filters: Filters, version: Version, shared_size: bool = False
) -> list[ImageSummary]:
    """The rows of ``docker images``. ``SharedSize`` is -1 unless it is requested."""
    filters.flag("dangling")  # rejects an invalid value with Docker's message
    images = await all_images(engine)
    selected = await _filter_images(engine, images, filters, LIST_FILTERS)
    return _rows(engine, images, selected, version, shared_size, containers=version >= (1, 51))


async def disk_usage(engine: Engine, version: Version) -> tuple[int, list[ImageSummary]]:
    """Return the total size of the images, and their rows for ``docker system df``.

    Unlike the sizes in ``docker images``, these include the blobs that the store keeps beside the unpacked layers.
    """
    images = await all_images(engine, with_blobs=True)
    sizes = {part: size for image in images for part, size in _part_sizes(image).items()}
    return sum(sizes.values()), _rows(engine, images, images, version, shared_size=True, containers=True)


def _part_sizes(image: pb.Image) -> dict[tuple[str, str], int]:
    """Return the size of each unpacked layer and blob, under a key that is the same in all images that share it."""
    # The key includes the kind, because the digest of an uncompressed base layer is also its chain ID.
    layers = {("layer", layer.chain_id): layer.size_bytes for layer in image.layers}
    return layers | {("blob", blob.digest): blob.size_bytes for blob in image.blobs}


def _rows(
    engine: Engine,
    images: list[pb.Image],
    selected: list[pb.Image],
    version: Version,
    shared_size: bool,
    containers: bool,
) -> list[ImageSummary]:
    """Return a summary of each ``selected`` image. SharedSize counts the data that it shares with other ``images``."""
    sharing = Counter(part for image in images for part in _part_sizes(image))
    users = Counter(container.image_id for container in engine.containers.all())
    rows = []
    for image in selected:
        sizes = _part_sizes(image)
        shared = sum(size for part, size in sizes.items() if sharing[part] > 1)
        row: ImageSummary = {
            "Containers": users[image.id] if containers else -1,
            "Created": image.created_s,
            "Id": image.id,
            "Labels": dict(image.labels) or None,
            "ParentId": "",
            "RepoDigests": [*map(familiar, image.repo_digests)],
            "RepoTags": [*map(familiar, image.repo_tags)],
            "SharedSize": shared if shared_size else -1,
            "Size": sum(sizes.values()) if image.blobs else image.size_bytes,
        }
        if version < (1, 43) and not image.repo_tags and not image.repo_digests:
            row |= {"RepoDigests": ["<none>@<none>"], "RepoTags": ["<none>:<none>"]}
        if version < (1, 44):
            row["VirtualSize"] = row["Size"]
        rows.append(row)
    return rows


async def document(engine: Engine, name: str, version: Version) -> JsonObject:
    """Build the response for ``docker image inspect``. Raises NotFound, BadRequest."""
    response = await inspect(engine, name)
    steps = (await engine.images.History(pb.HistoryRequest(image=response.image.id))).entries
    fields = document_of(response, steps)
    return {
        "Id": response.image.id,
        **dict.fromkeys(("Comment", "DockerVersion", "Author"), ""),
        **({"Created": "0001-01-01T00:00:00Z", "VirtualSize": fields["Size"]} if version < (1, 44) else {}),
        **({"Container": "", "ContainerConfig": _CONFIG_BEFORE_1_50} if version < (1, 45) else {}),
        **fields,
        "Config": {**(_CONFIG_BEFORE_1_50 if version < (1, 50) else _CONFIG), **fields["Config"]},
    }


async def history(engine: Engine, name: str) -> list[JsonObject]:
    """The rows of ``docker history``. Raises NotFound, BadRequest."""
    steps = (await engine.images.History(pb.HistoryRequest(image=(await find(engine, name)).id))).entries
    tags = {image.id: [*map(familiar, image.repo_tags)] for image in await all_images(engine)}
    return [
        {
            "Comment": step.comment,
            "Created": step.created_s,
            "CreatedBy": step.created_by,
            "Id": step.id or "<missing>",
            "Size": step.size_bytes,
            "Tags": tags.get(step.id) or None,
        }
        for step in steps
    ]


async def require_platform(engine: Engine, name: str, platform: str) -> None:
    """Raise NotFound unless the image matches ``platform``, an OCI platform object encoded as JSON."""
    try:
        requested = go_json.loads(platform, schemas.PLATFORM)
        parts = [str(requested["os"]), str(requested["architecture"])]
    except ValueError, LookupError, TypeError:
        raise BadRequest(
            f"failed to parse platform: {platform} is not a JSON object with os and architecture"
        ) from None
    image = document_of(await inspect(engine, name))
    if parts != [image["Os"], image["Architecture"]]:
        raise NotFound(
            f"image with reference {name} was found but does not match the specified platform: wanted "
            f"{'/'.join(parts)}, actual: {image['Os']}/{image['Architecture']}"
        )


async def prune(engine: Engine, filters: Filters) -> PruneReport:
    """Remove untagged images that no container or pod uses. With ``dangling=false``, also remove tagged ones."""
    with_tags = filters.flag("dangling") is False
    used = {container.image_id for container in engine.containers.all()}
    unused = [image for image in await all_images(engine) if image.id not in used]
    selected = {image.id: image for image in await _filter_images(engine, unused, filters, ("label", "label!"))}
    # Without ids the runtime would prune all images, and the build cache.
    response = (
        await engine.images.Prune(pb.PruneRequest(all=with_tags, images=selected)) if selected else pb.PruneResponse()
    )
    deleted = [row for text in response.deleted if text in selected for row in report_removal(engine, selected[text])]
    engine.events.publish("image", "prune", "", {"reclaimed": str(response.freed_bytes)})
    return {"ImagesDeleted": deleted or None, "SpaceReclaimed": response.freed_bytes}
