"""Implements ``docker pull``, ``push``, ``image inspect`` and ``image prune``, which pass on what the engine says."""

import sys

from knarr.containers.image_names import familiar, repository_of, split_name
from knarr.ctl.client.engine import pull as transfers
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.images.docker_config import PLATFORM, with_prune_filters
from knarr.ctl.docker.command import engine_command, show_documents, with_template
from knarr.ctl.docker.image.command import filter_option
from knarr.ctl.docker.prompts import confirm, parse_filters, print_prune_summary
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli

_quiet = cli.option("-q", "--quiet", is_flag=True, help="Print only the name.")


@engine_command("pull")
@_quiet
def pull(
    client: Client,
    quiet: bool,
    name: str = cli.argument(metavar="NAME[:TAG|@DIGEST]"),
    platform: str = cli.option(
        "--platform", default="", envvar=PLATFORM, metavar="OS/ARCH", help="Platform of the image [the host's]."
    ),
) -> None:
    """Download an image from a registry."""
    _announce_default_tag(name, quiet)
    transfers.pull(client, name, platform, quiet, sys.stdout)
    cli.echo(_full_name(name))


@engine_command("push")
@_quiet
def push(
    client: Client,
    quiet: bool,
    name: str = cli.argument(metavar="NAME[:TAG]"),
    all_tags: bool = cli.option("-a", "--all-tags", help="Push all local tags of the repository."),
) -> None:
    """Upload an image to a registry."""
    if all_tags and split_name(name)[0] != name:
        fail("tag can't be used with --all-tags/-a")
    _announce_default_tag(name, quiet or all_tags)
    transfers.push(client, f"{name}:" if all_tags else name, quiet, sys.stdout)  # an empty tag means all of them
    if quiet:
        cli.echo(repository_of(name) if all_tags else _full_name(name))


@engine_command("inspect")
@with_template
def inspect(client: Client, form: str, names: tuple[str, ...] = cli.argument(nargs=-1, required=True)) -> None:
    """Display details of images, as JSON."""
    show_documents(names, lambda name: (client.inspect_image(name), "Image"), form)


@engine_command("prune")
@filter_option("--filter")
def prune(
    client: Client,
    filters: tuple[str, ...],
    every: bool = cli.option("-a", "--all", help="Remove all unused images, not only dangling ones."),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
) -> None:
    """Remove dangling images."""
    parsed = parse_filters(with_prune_filters(filters), ("dangling", "label", "label!", "until"))
    what = "images without at least one container associated to them" if every else "dangling images"
    if force or confirm(f"This will remove all {what}."):
        prune_images(client, parsed, every)


def prune_images(client: Client, filters: dict[str, list[str]], every: bool, freed_before: int = 0) -> None:
    """Remove the dangling images, or all unused ones, and print them with the total of the space that was freed."""
    response = client.prune("images", filters={"dangling": ["false" if every else "true"]} | filters)
    deleted = [
        f"{action.lower()}: {name}" for item in response["ImagesDeleted"] or () for action, name in item.items() if name
    ]
    print_prune_summary("Deleted Images", deleted, freed_before + response["SpaceReclaimed"])


def _announce_default_tag(name: str, quiet: bool) -> None:
    if not quiet and transfers.with_default_tag(name) != name:
        cli.echo("Using default tag: latest")


def _full_name(name: str) -> str:
    short = familiar(transfers.with_default_tag(name))
    return repository_of(name) + short.removeprefix(split_name(short)[0])
