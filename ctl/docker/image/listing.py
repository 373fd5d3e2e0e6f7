"""Implements ``ctl image ls``, ``inspect`` and ``history``, with Docker-compatible output."""

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from knarr.containers.image_names import familiar
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.docker_config import preference
from knarr.ctl.docker.image.command import Images, filter_option, image_command
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.lib.printing import zero_values
from knarr.ctl.lib.printing.docker_format import format_rows
from knarr.ctl.lib.printing.docker_structs import format_documents
from knarr.formats.units import human_duration, human_size
lazy from knarr.cri_runtime.images.docker_format import document_of
lazy from knarr.ctl.docker.image.filters import filter_images
lazy from knarr.formats import go_json

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2 import HistoryEntry, Image

_NONE = "<none>"
_CREATED_BY_CHARACTERS = 45
_COLUMNS = {
    "Repository": "REPOSITORY",
    "Tag": "TAG",
    "Digest": "DIGEST",
    "ID": "IMAGE ID",
    "CreatedSince": "CREATED",
    "Size": "SIZE",
    "ArtifactType": "ARTIFACT TYPE",
}
_HISTORY = {"ID": "IMAGE", "CreatedSince": "CREATED", "CreatedBy": "CREATED BY", "Size": "SIZE", "Comment": "COMMENT"}

_no_trunc = cli.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
_format = cli.option(
    "--format", "form", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
)


def short(digest: str, full: bool = False) -> str:
    """Shorten a digest to its first 12 hex digits, unless ``full`` is set."""
    return digest if full else digest.partition(":")[2][:12]


@image_command("ls", is_listing=True, short_help="List images.")
@cli.Implied("-a", "--all", "every", is_flag=True, help="Accepted for compatibility; all images are listed.")
@filter_option("-f", "--filter")
@_format
@_no_trunc
async def ls(
    images: Images,
    every: bool,
    filters: tuple[str, ...],
    form: str,
    no_trunc: bool,
    reference: str = cli.argument(default="", metavar="[REPOSITORY[:TAG]]"),
    quiet: bool = cli.option("-q", "--quiet", help="Show only IDs."),
    digests: bool = cli.option("--digests", help="Show digests."),
    artifacts: bool = cli.option("--artifacts", help="List only OCI artifacts other than images."),
) -> None:
    """List images, newest first, then artifacts."""
    if any(char in reference for char in "*?["):
        reference, filters = "", (f"reference={reference}", *filters)
    found = list((await images.List(pb.ListRequest(reference=reference))).images)
    if filters:
        found = await filter_images(images, found, filters)
    if artifacts:
        found = [image for image in found if image.artifact_type]
    if quiet:
        warn_ignored("with --quiet", {"--format": form, "--digests": digests})
        ids = dict.fromkeys(short(image.id, no_trunc) for image in found)
        cli.echo("".join(f"{image_id}\n" for image_id in ids), nl=False)
        return
    form = form or preference("imagesFormat")
    hidden = {"Digest"} if not digests else set()
    hidden |= {"ArtifactType"} if not artifacts else set()
    columns = {name: heading for name, heading in _COLUMNS.items() if name not in hidden}
    cli.echo(format_rows([row for image in found for row in _rows(image, no_trunc)], form, columns), nl=False)


def _rows(image: Image, full: bool) -> Iterator[dict[str, str]]:
    created = image.created_s or not image.artifact_type
    for repository, tag, digest in _names(image):
        yield {
            "Repository": repository,
            "Tag": tag,
            "Digest": digest,
            "ID": short(image.id, full),
            "CreatedSince": ago(image.created_s) if created else "N/A",
            "CreatedAt": format_time(image.created_s) if created else "N/A",
            "Size": human_size(image.size_bytes, 3),
            "VirtualSize": human_size(image.size_bytes),
            **dict.fromkeys(("Containers", "SharedSize", "UniqueSize"), "N/A"),
            "ArtifactType": image.artifact_type,
        }


def _names(image: Image) -> Iterator[tuple[str, str, str]]:
    """Yield (repository, tag, digest) for each of an image's tags, and for each untagged repository."""
    by_repository = dict(familiar(name).split("@", 1) for name in image.repo_digests)
    tags = [familiar(name).rpartition(":") for name in image.repo_tags]
    for repository, _, tag in tags:
        yield repository, tag, by_repository.get(repository, _NONE)
    for repository, digest in by_repository.items():
        if not any(tagged == repository for tagged, _, _ in tags):
            yield repository, _NONE, digest
    if not tags and not by_repository:
        yield _NONE, _NONE, _NONE


def ago(created_s: int) -> str:
    """Format a timestamp as Docker does, such as "2 hours ago"."""
    return f"{human_duration(max(time.time() - created_s, 0))} ago"


def format_time(created_s: int) -> str:
    """A time in docker's format."""
    return time.strftime("%Y-%m-%d %H:%M:%S %z %Z", time.localtime(created_s))


@image_command("inspect", short_help="Display details of images, as JSON.")
async def inspect(
    images: Images,
    names: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="IMAGE..."),
    form: str = cli.option(
        "-f", "--format", default="", metavar="TEMPLATE", help="Output format: json, or a Go template."
    ),
) -> None:
    """Display details of images as JSON: docker's fields, and the OCI manifest."""
    responses = [await images.Inspect(pb.InspectRequest(image=name)) for name in names]
    documents = [await _document(images, response) for response in responses]
    cli.echo(format_documents(documents, form, "Image"), raw=True)


async def _document(images: Images, response: pb.InspectResponse) -> dict[str, Any]:
    if response.image.artifact_type:
        return _artifact_document(response)
    history = await images.History(pb.HistoryRequest(image=response.image.id))
    document = document_of(response, history.entries)
    config = {**zero_values.IMAGE_CONFIG, **document["Config"]}
    return {**zero_values.IMAGE, **document, "Config": config, "Manifest": _manifest(response)}


def _manifest(response: pb.InspectResponse) -> object:
    return go_json.loads(response.manifest)


def _artifact_document(response: pb.InspectResponse) -> dict[str, Any]:
    return {
        "Id": response.image.id,
        "RepoTags": [familiar(name) for name in response.image.repo_tags],
        "RepoDigests": [familiar(name) for name in response.image.repo_digests],
        "ArtifactType": response.image.artifact_type,
        "Size": response.image.size_bytes,
        "Manifest": _manifest(response),
    }


@image_command("history", short_help="Show the history of an image.")
@_format
@_no_trunc
async def history(
    images: Images,
    form: str,
    no_trunc: bool,
    name: str = cli.argument(metavar="IMAGE"),
    quiet: bool = cli.option("-q", "--quiet", help="Show only IDs."),
    human: bool = cli.option("-H", "--human", default=True, help="Print sizes and dates in a readable format [true]."),
) -> None:
    """Show the history of an image's layers, newest first."""
    entries = (await images.History(pb.HistoryRequest(image=name))).entries
    if quiet:
        warn_ignored("with --quiet", {"--format": form})
        cli.echo("".join(f"{short(e.id, no_trunc) or '<missing>'}\n" for e in entries), nl=False)
        return
    cli.echo(format_rows([_history_row(entry, no_trunc, human) for entry in entries], form, _HISTORY), nl=False)


def _history_row(entry: HistoryEntry, full: bool, human: bool) -> dict[str, str]:
    command = " ".join(entry.created_by.split())
    if not full and len(command) > _CREATED_BY_CHARACTERS:
        command = command[: _CREATED_BY_CHARACTERS - 1] + "…"
    since = ago(entry.created_s) if human else time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(entry.created_s))
    return {
        "ID": short(entry.id, full) or "<missing>",
        "CreatedSince": since if entry.created_s else "N/A",
        "CreatedAt": format_time(entry.created_s) if entry.created_s else "N/A",
        "CreatedBy": command,
        "Size": human_size(entry.size_bytes, 3) if human else str(entry.size_bytes),
        "Comment": entry.comment,
    }
