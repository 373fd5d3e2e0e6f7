"""Implements ``ctl image tag``, ``rm`` and ``prune``."""

lazy import click

from knarr.containers.image_names import familiar
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.docker_config import with_prune_filters
from knarr.ctl.docker.image.command import Images, filter_option, image_command
from knarr.ctl.lib.errors import RUNTIME_ERROR_KEY, Failure
from knarr.ctl.lib.parsing import cli
from knarr.formats.units import human_size
from knarr.rpc.blocking_client import CallFailed
lazy from knarr.ctl.client.engine.errors import DaemonError
lazy from knarr.ctl.client.images.run_cache import prune_cache
lazy from knarr.ctl.docker.image.filters import filter_images

_PRUNE_WARNING = "WARNING! This will remove all {}.\nAre you sure you want to continue?"


@image_command("tag", short_help="Add a tag to an image.")
async def tag(
    images: Images, source: str = cli.argument(metavar="IMAGE"), target: str = cli.argument(metavar="NAME[:TAG]")
) -> tuple[str, ...]:
    """Add a tag to an image."""
    await images.Tag(pb.TagRequest(source=source, target=target))
    return (target,)


@image_command("rm", short_help="Remove images.")
@cli.Implied("--no-prune", is_flag=True, help="Accepted for compatibility; parent images are never removed.")
async def rm(
    images: Images,
    no_prune: bool,
    names: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="IMAGE..."),
    force: bool = cli.option("-f", "--force", help="Remove the image even if it has several tags or is in use."),
) -> None:
    """Remove images or their tags. An image is deleted with its last tag, or when it is specified by ID.

    With --force, an image that does not exist is reported, but is not an error.
    """
    failed = False
    for name in names:
        try:
            response = await images.Remove(pb.RemoveRequest(image=name, force=force))
        except DaemonError as err:
            cli.echo(f"Error response from daemon: {err}", err=True)
            failed = failed or not (force and err.status == 404)
            continue
        except CallFailed as err:
            if err.code == "UNAVAILABLE":
                raise
            cli.echo(_format_removal_error(err), err=True)
            failed = failed or not (force and err.code == "NOT_FOUND")
            continue
        for text in response.untagged:
            cli.echo(f"Untagged: {familiar(text)}")
        for text in response.deleted:
            cli.echo(f"Deleted: {text}")
    if failed:
        raise Failure(1)


@image_command("prune", short_help="Remove unused images.")
@filter_option("--filter")
async def prune(
    images: Images,
    filters: tuple[str, ...],
    every: bool = cli.option("-a", "--all", help="Remove all unused images, not only dangling ones."),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
) -> None:
    """Remove dangling images and, without a filter, the build cache and the images that test runs have cached."""
    filters = with_prune_filters(filters)
    what = "images not used by any container or workload" if every else "dangling images, and the build cache"
    if not force:
        click.confirm(_PRUNE_WARNING.format(what), abort=True, err=True)
    selected = []
    if filters:
        selected = [
            image.id for image in await filter_images(images, (await images.List(pb.ListRequest())).images, filters)
        ]
    request = pb.PruneRequest(all=every, images=selected)
    response = await images.Prune(request) if selected or not filters else pb.PruneResponse()
    if response.deleted:
        cli.echo("Deleted Images:")
    for text in response.deleted:
        cli.echo(f"deleted: {text}" if text.startswith("sha256:") else f"untagged: {familiar(text)}")
    freed = response.freed_bytes
    if not filters:
        freed += prune_cache()
    cli.echo(f"Total reclaimed space: {human_size(freed)}")


def _format_removal_error(err: CallFailed) -> str:
    has_containers = err.metadata.get(RUNTIME_ERROR_KEY) == "ImageHasContainers"
    hint = "; 'ctl cri ps -a' lists the containers" if has_containers else ""
    return f"error: {err.details}{hint}"
