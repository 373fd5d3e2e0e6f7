"""Commands for images: images, inspecti, pull, rmi, imagefsinfo."""

from pathlib import Path

lazy import click

from knarr.concurrency.timeouts import finite_or_none
from knarr.ctl.crictl import options
from knarr.ctl.crictl.client import Cri, cri_command
from knarr.ctl.crictl.config import labels_of, load_pod_config
from knarr.ctl.crictl.group import cri
from knarr.ctl.crictl.image_filter import filter_images
from knarr.ctl.crictl.selection import find_containers, id_of_image
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import formatting
from knarr.formats.units import human_size
lazy from knarr.protos.cri import runtime_pb2 as pb

by_condition = cli.option(
    *("-f", "--filter", "conditions"),
    multiple=True,
    metavar="CONDITION",
    help="Filter by dangling=true|false, reference=REGEX, before=IMAGE or since=IMAGE; repeatable.",
)


@cri_command(cri, "images")
@options.verbose
@options.quiet_ids
@options.no_trunc
@by_condition
@options.output()
async def images(
    cri: Cri,
    form: str,
    verbose: bool,
    quiet: bool,
    no_trunc: bool,
    conditions: tuple[str, ...],
    repository: str = cli.argument(default="", metavar="[REPOSITORY[:TAG]]"),
    digests: bool = cli.option("--digests", help="Show digests."),
    pinned: bool = cli.option("--pinned", help="Show whether the image is pinned or not."),
) -> None:
    """List images."""
    options.warn_ignored_list_flags(form, quiet, verbose)
    matches = filter_images(await find_images(cri, repository), conditions)
    if form != "table":
        formatting.print_data({"images": [formatting.to_dict(image) for image in matches]}, form)
    elif quiet:
        cli.echo("".join(f"{image.id}\n" for image in matches), nl=False)
    elif verbose:
        for image in matches:
            formatting.print_fields(_fields(image))
            cli.echo()
    else:
        header = ["IMAGE", "TAG", *(["DIGEST"] if digests else []), "IMAGE ID", "SIZE", *(["PINNED"] if pinned else [])]
        rows = [row for image in matches for row in _rows(image, no_trunc, digests, pinned)]
        cli.echo(formatting.table([header, *rows]), nl=False)


async def find_images(cri: Cri, repository: str = "") -> list[pb.Image]:
    """The runtime's images, sorted by name and optionally limited to ``repository``. Raises CtlError."""
    image_filter = pb.ImageFilter(image=pb.ImageSpec(image=repository)) if repository else None
    response = await cri.call(cri.images.ListImages(pb.ListImagesRequest(filter=image_filter)), "listing images")
    return sorted(response.images, key=lambda image: (sorted(image.repo_tags), image.id))


def _rows(image: pb.Image, full: bool, digests: bool, pinned: bool) -> list[list[str]]:
    name, digest = image.repo_digests[0].split("@") if image.repo_digests else ("<none>", "<none>")
    ids = [image.id if full else formatting.short_id(image.id)]
    middle = [digest if full else formatting.short_id(digest)] if digests else []
    end = [human_size(image.size, 3), *([str(image.pinned).lower()] if pinned else [])]
    tags = [tag.rpartition(":") for tag in image.repo_tags] or [(name, ":", "<none>")]
    return [[repository, tag, *middle, *ids, *end] for repository, _, tag in tags]


def _fields(image: pb.Image) -> list[tuple[str, object]]:
    fields: list[tuple[str, object]] = [("ID", image.id)]
    fields += [("RepoTags", tag) for tag in image.repo_tags]
    fields += [("RepoDigests", digest) for digest in image.repo_digests]
    fields += [("Size", image.size)]
    if image.HasField("uid"):
        fields += [("Uid", image.uid.value)]
    if image.username:
        fields += [("Username", image.username)]
    return [*fields, *([("Pinned", "true")] if image.pinned else [])]


@cri_command(cri, "inspecti")
@by_condition
@options.quiet_info
@options.document()
async def inspecti(
    cri: Cri,
    conditions: tuple[str, ...],
    form: str,
    quiet: bool,
    ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="IMAGE-ID..."),
    name: str = cli.option("--name", default="", metavar="NAME", help="Filter by image name."),
) -> None:
    """Return the status of one or more images."""
    options.warn_ignored_filters(ids, {"name": name, "conditions": conditions})
    selected = ids or [image.id for image in filter_images(await find_images(cri, name), conditions)]
    if not selected:
        raise CtlError("no image selected: specify one, or change the filter")
    statuses = []
    for image_id in selected:
        response = await image_status(cri, image_id, verbose=not quiet)
        if form == "table":
            _print_status(response)
        else:
            statuses.append({"status": formatting.to_dict(response.image), **formatting.info_of(response.info)})
    if statuses:
        formatting.print_statuses(statuses, form)


def _print_status(response: pb.ImageStatusResponse) -> None:
    image = response.image
    fields: list[tuple[str, object]] = [("ID", image.id), *(("Tag", tag) for tag in image.repo_tags)]
    fields += [("Digest", digest) for digest in image.repo_digests]
    fields += [("Size", human_size(image.size, 3)), ("Info", dict(response.info))]
    formatting.print_fields(fields)


async def image_status(cri: Cri, reference: str, verbose: bool = False) -> pb.ImageStatusResponse:
    """Fetch an image's status from the runtime. Raises CtlError if the call fails or the image does not exist."""
    request = pb.ImageStatusRequest(image=pb.ImageSpec(image=reference), verbose=verbose)
    response: pb.ImageStatusResponse = await cri.call(
        cri.images.ImageStatus(request), f'image status for "{reference}"'
    )
    if not response.HasField("image"):
        raise CtlError(f'no such image "{reference}" present')
    return response


@cri_command(cri, "pull")
@options.registry_credentials
@options.pull_timeout
async def pull(
    cri: Cri,
    pull_timeout: float,
    image: str = cli.argument(metavar="NAME[:TAG|@DIGEST]"),
    pod_config: Path | None = cli.option(
        "--pod-config", type=cli.PATH, metavar="FILE", help="Pod config of the pod to pull for."
    ),
    annotations: tuple[str, ...] = cli.option(
        "-a", "--annotation", multiple=True, metavar="KEY=VALUE", help="Annotation for the image spec; repeatable."
    ),
    **auth: str,
) -> None:
    """Pull an image from a registry."""
    sandbox = load_pod_config(pod_config) if pod_config else None
    reference = await pull_image(
        cri, image, credentials(**auth), sandbox, labels_of(annotations), timeout_s=pull_timeout
    )
    cli.echo(f"Image is up to date for {reference}")


def credentials(creds: str = "", auth: str = "", username: str = "") -> pb.AuthConfig | None:
    """Build registry credentials from the flags, or return None if none are set. Prompts for a missing password."""
    if bool(creds) + bool(auth) + bool(username) > 1:
        raise CtlError("--creds, --auth and --username are mutually exclusive")
    if auth:
        return pb.AuthConfig(auth=auth)
    user, colon, password = (creds or username).partition(":")
    if not user:
        return None
    if not colon:
        password = click.prompt("Enter Password", hide_input=True, err=True)
    return pb.AuthConfig(username=user, password=password)


async def pull_image(
    cri: Cri,
    image: str,
    auth: pb.AuthConfig | None = None,
    sandbox: pb.PodSandboxConfig | None = None,
    annotations: dict[str, str] | None = None,
    timeout_s: float = 0.0,
) -> str:
    """Pull and return the image's reference. Raises CtlError."""
    spec = pb.ImageSpec(image=image, annotations=annotations or {})
    request = pb.PullImageRequest(image=spec, auth=auth, sandbox_config=sandbox)
    rpc = cri.images.PullImage(request, timeout=finite_or_none(timeout_s or None))
    response: pb.PullImageResponse = await cri.call(rpc, f'pulling image "{image}"')
    return response.image_ref


@cri_command(cri, "rmi")
async def rmi(
    cri: Cri,
    ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="IMAGE-ID..."),
    every: bool = cli.option("-a", "--all", help="Remove all images."),
    prune: bool = cli.option("-q", "--prune", help="Remove all unused images that are not pinned."),
) -> None:
    """Remove one or more images, with all their tags."""
    selected = list(ids)
    if every or prune:
        used = await _used_image_ids(cri) if prune else set()
        selected += [i.id for i in await find_images(cri) if i.id not in used and not (prune and i.pinned)]
    elif not ids:
        raise CtlError("no image selected: specify one, or use --all or --prune")
    for image_id in dict.fromkeys(selected):
        await _remove(cri, image_id)


async def _used_image_ids(cri: Cri) -> set[str]:
    containers = await find_containers(cri, every=True)
    return {container.image_id or await id_of_image(cri, container.image.image) for container in containers}


async def _remove(cri: Cri, image_id: str) -> None:
    image = (await image_status(cri, image_id)).image
    rpc = cri.images.RemoveImage(pb.RemoveImageRequest(image=pb.ImageSpec(image=image_id)))
    await cri.call(rpc, f'removing image "{image_id}"')
    for name in image.repo_tags or image.repo_digests:
        cli.echo(f"Deleted: {name}")


@cri_command(cri, "imagefsinfo")
@options.document()
async def imagefsinfo(cri: Cri, form: str) -> None:
    """Return image filesystem info."""
    response = await cri.call(cri.images.ImageFsInfo(pb.ImageFsInfoRequest()), "getting image filesystem info")
    if form != "table":
        return formatting.print_data({"status": formatting.to_dict(response)}, form)
    for kind, filesystems in (("Container", response.container_filesystems), ("Image", response.image_filesystems)):
        cli.echo(f"{kind} Filesystem ")
        for number, filesystem in enumerate(filesystems):
            formatting.print_fields(
                [
                    (f"TimeStamp[{number}]", filesystem.timestamp),
                    (f"Disk[{number}]", human_size(filesystem.used_bytes.value)),
                    (f"Inodes[{number}]", filesystem.inodes_used.value),
                    (f"Mountpoint[{number}]", filesystem.fs_id.mountpoint),
                ]
            )
