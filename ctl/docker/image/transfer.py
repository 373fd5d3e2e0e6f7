"""``ctl image pull`` and ``push``: copy images between this node and registries."""

lazy import json

lazy import click

from knarr.containers.image_names import familiar, split_name
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.credentials import find_login
from knarr.ctl.client.images.docker_config import PLATFORM
from knarr.ctl.docker.image.command import Images, image_command
from knarr.ctl.lib.console.progress import Transfer
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.printing.table import render
lazy from knarr.formats.units import human_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import AsyncIterable
    from typing import Any

    from knarr.protos.knarr.images_pb2 import Auth, Referrer

_credentials = cli.option(
    "--creds",
    default="",
    metavar="USER[:PASSWORD]",
    help="Registry credentials. If you omit the password, ctl prompts for it.",
)
_referrers = cli.option(
    "--referrers", is_flag=True, help="Include the image's referrers, such as signatures and SBOMs, recursively."
)
_quiet = cli.option("-q", "--quiet", is_flag=True, help="Print only the name.")


def auth_for(name: str, creds: str = "") -> Auth | None:
    """Return the credentials from ``--creds``, or else the registry's stored credentials, or None."""
    if not creds:
        login = find_login(name)
        return None if login is None else pb.Auth(**vars(login))
    user, colon, password = creds.partition(":")
    if not colon:
        password = click.prompt("Password", hide_input=True, err=True)
    return pb.Auth(username=user, password=password)


def _repository(name: str) -> str:
    """The name without tag and digest."""
    return split_name(familiar(name))[0]


async def _follow(stream: AsyncIterable[pb.Progress], quiet: bool) -> str:
    """Display the progress of a pull or push, and return the resulting image ID or digest."""
    display = Transfer(quiet=quiet)
    result = ""
    async for progress in stream:
        display.show(progress)
        result = progress.result or result
    return result


@image_command("pull", short_help="Download an image from a registry.")
@_referrers
@_credentials
@_quiet
async def pull(
    images: Images,
    referrers: bool,
    creds: str,
    quiet: bool,
    name: str = cli.argument(metavar="NAME[:TAG|@DIGEST]"),
    platform: str = cli.option(
        "--platform", default="", envvar=PLATFORM, metavar="OS/ARCH", help="Platform of the image [the host's]."
    ),
    all_platforms: bool = cli.option("--all-platforms", help="Pull all platforms of the image."),
) -> None:
    """Download an image or artifact from the registry in its name (docker.io by default)."""
    request = pb.PullRequest(
        image=name,
        platform=platform,
        auth=auth_for(name, creds) if creds else None,
        all_platforms=all_platforms,
        referrers=referrers,
    )
    image_id = await _follow(images.Pull(request), quiet)
    if not quiet:
        response = await images.Inspect(pb.InspectRequest(image=image_id))
        digests = [digest.rpartition("@")[2] for digest in response.image.repo_digests]
        cli.echo("".join(f"Digest: {digest}\n" for digest in sorted(set(digests))), nl=False)
    cli.echo(name)


@image_command("push", short_help="Upload an image to a registry.")
@_referrers
@_credentials
@_quiet
async def push(
    images: Images,
    referrers: bool,
    creds: str,
    quiet: bool,
    name: str = cli.argument(metavar="NAME[:TAG]"),
    target: str = cli.argument(default="", metavar="[TARGET]"),
    all_tags: bool = cli.option("-a", "--all-tags", help="Push all local tags of the repository NAME."),
) -> None:
    """Upload an image or artifact to the registry in its name, or to TARGET. Existing layers are skipped."""
    names = await _list_tags(images, name, target) if all_tags else [name]
    if not quiet:
        cli.echo(f"The push refers to repository [{_repository(target or name)}]")
    auth = auth_for(target or name, creds)
    for reference in names:
        request = pb.PushRequest(image=reference, target=target, auth=auth, referrers=referrers)
        digest = await _follow(images.Push(request), quiet)
        cli.echo(f"{target or reference}" if quiet else f"{target or reference}: digest: {digest}")


async def _list_tags(images: Images, name: str, target: str) -> list[str]:
    """Return all local tags in the repository ``name``. Raises CtlError if there are none."""
    if target or _repository(name) != familiar(name):
        fail("--all-tags takes the name of a repository, without a tag or TARGET")
    local = (await images.List(pb.ListRequest())).images
    tags = sorted(tag for image in local for tag in image.repo_tags if _repository(tag) == familiar(name))
    return tags or fail(f"no local image in the repository {name}; pull, build or tag one first")


@image_command("referrers", short_help="List signatures, SBOMs and other artifacts of an image.")
@_credentials
async def referrers(
    images: Images,
    creds: str,
    name: str = cli.argument(metavar="IMAGE"),
    artifact_type: str = cli.option(
        "--artifact-type", default="", metavar="TYPE", help="Show only artifacts of this type."
    ),
    remote: bool = cli.option("--remote", help="List the referrers in the registry instead of the local store."),
    form: str = cli.option("--format", type=cli.choice("table", "json"), default="table", help="Output format."),
) -> None:
    """List the referrers of an image or artifact: signatures, SBOMs, attestations."""
    auth = auth_for(name, creds) if remote else None
    request = pb.ReferrersRequest(image=name, artifact_type=artifact_type, remote=remote, auth=auth)
    descriptors = (await images.Referrers(request)).referrers
    if form == "json":
        cli.echo(json.dumps([_document(referrer) for referrer in descriptors], indent=4, ensure_ascii=False))
        return
    rows = [[referrer.digest, referrer.artifact_type, human_size(referrer.size_bytes, 3)] for referrer in descriptors]
    cli.echo(render(["DIGEST", "ARTIFACT TYPE", "SIZE"], rows), nl=False)


def _document(referrer: Referrer) -> dict[str, Any]:
    """Convert a referrer to an OCI descriptor."""
    document: dict[str, Any] = {
        "mediaType": referrer.media_type,
        "digest": referrer.digest,
        "size": referrer.size_bytes,
        "artifactType": referrer.artifact_type,
    }
    return document | ({"annotations": dict(referrer.annotations)} if referrer.annotations else {})
