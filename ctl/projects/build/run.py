"""Runs a build on the node, shows its progress, and exports or pushes the image."""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from typing import TYPE_CHECKING, Any
lazy import asyncio

from knarr.containers.image_names import familiar
from knarr.ctl.client.fast_config import has_more_servers
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.command import run_with_images
from knarr.ctl.client.images.credentials import all_logins, find_login, has_helpers
from knarr.ctl.client.images.docker_config import default_proxies
from knarr.ctl.lib.console.progress import Transfer, build_display
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.projects.build.context import DOCKERFILE
from knarr.ctl.projects.build.named_contexts import named_contexts
from knarr.ctl.projects.build.output import tags_for_build, write_output
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.sources import open_source
from knarr.ctl.projects.build.upload import Files, send_build
from knarr.rpc.blocking_client import CallFailed
lazy from knarr.cri_runtime.images.oci.reference import normalize
lazy from knarr.ctl.lib.console.stream_client import StreamTLS, run_stream
lazy from knarr.ctl.projects.build.base_images import fetch_bases, list_bases

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context
    from knarr.protos.knarr.images_pb2 import BuildStart
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

STYLES = ("auto", "plain", "tty")
_EPOCH_ARG = "SOURCE_DATE_EPOCH"


def run_build(cluster: Context, build: Build) -> None:
    """Build an image, and copy it to the other local nodes. Raises CtlError, BuildError, OSError."""
    run_with_images(cluster, build_image, {"cluster": cluster, "build": build})


async def build_image(images: ImagesStub, cluster: Context, build: Build) -> tuple[str, ...]:
    """Build an image with the image service ``images``, and return its tags."""
    push = build.push or any(output.push for output in build.outputs)
    if push and not build.tags:
        raise CtlError("--push needs a name to push to: add --tag REGISTRY/NAME")
    start = to_start(build)
    to_stdout = any(output.path == "-" for output in build.outputs)
    style = build.style or _default_style()
    steps = build_display(sys.stderr if to_stdout else sys.stdout, style, build.quiet, build.explain)
    async with AsyncExitStack() as cleanup:
        built_as = await cleanup.enter_async_context(tags_for_build(images, build.outputs, build.tags, start.platform))
        start.tags = built_as  # type: ignore[assignment]  # plain messages have no list type
        files = open_source(build, start, cleanup.enter_context(ExitStack()))
        async with named_contexts(images, build.contexts) as named:
            start.contexts = named  # type: ignore[assignment]  # plain messages have no map type
            if has_more_servers(cluster) and not build.pull:
                await fetch_bases(cluster.layout, images, start)
            logins = all_logins(await _images_to_pull(images, start) if has_helpers() else None)
            start.logins = {name: pb.Auth(**vars(login)) for name, login in logins.items()}  # type: ignore[assignment]
            with _named_dockerfile(build.dockerfile):
                result = await _follow(images, start, files, steps)
        if build.iidfile:
            build.iidfile.write_text(result)
        if build.metadata_file:
            build.metadata_file.write_text(await _metadata(images, built_as[0] if built_as else result, build.tags))
        for output in build.outputs:
            await write_output(images, output, result, built_as, unnamed=not build.tags)
    if not to_stdout:
        print_result(result, build.tags, build.quiet)
    if push:
        for tag in build.tags:
            await _push(images, tag, build.quiet or to_stdout)
    return build.tags


def to_start(build: Build) -> BuildStart:
    """Return the gRPC message that starts a build. Docker's proxies and SOURCE_DATE_EPOCH are default build args."""
    epoch = os.environ.get(_EPOCH_ARG)
    return pb.BuildStart(
        build_args={**default_proxies(), **({_EPOCH_ARG: epoch} if epoch else {}), **build.build_args},
        labels=build.labels,
        secrets=build.secrets,
        agents=build.agents,
        target=build.target,
        platform=",".join(filter(None, build.platforms)),
        network=build.network,
        hosts=build.hosts,
        shm_bytes=build.shm_bytes,
        no_cache=build.no_cache,
        no_cache_stages=build.no_cache_stages,
        pull=build.pull,
        shell_on_error=build.shell_on_error,
    )


def _default_style() -> str:
    style = os.environ.get("BUILDKIT_PROGRESS") or "auto"
    warn_ignored(f"in ctl, which has {', '.join(STYLES)}", {f"BUILDKIT_PROGRESS={style}": style not in STYLES})
    return style if style in STYLES else "auto"


async def _images_to_pull(images: ImagesStub, start: BuildStart) -> list[str] | None:
    """Return the images that a build may pull, or None if the Dockerfile is inside the context archive.

    The list limits which credential helpers run, because they can be slow or ask for a passphrase.
    """
    if not start.dockerfile:
        return None
    missing = []
    for name in (*list_bases(start), *dict(start.contexts).values()):
        try:
            await images.Inspect(pb.InspectRequest(image=name))
            missing += [name] if start.pull or start.platform else []
        except CallFailed:
            missing.append(name)
    return missing


@contextmanager
def _named_dockerfile(name: str | None) -> Iterator[None]:
    """Prefix errors with the file name from ``--file`` instead of ``Dockerfile``."""
    try:
        yield
    except CallFailed as err:
        if name in (None, "-") or not err.details.startswith(f"{DOCKERFILE}:"):
            raise
        raise CtlError(f"{name}{err.details.removeprefix(DOCKERFILE)}") from err


async def _follow(images: ImagesStub, start: BuildStart, files: Files, steps: Any) -> str:
    """Run a build, display its progress, and return the image ID."""
    result = ""
    try:
        async for progress in send_build(images, start, files):
            if progress.status == "shell":
                _attach_shell(progress.text)
                continue
            steps.show(progress)
            result = progress.result or result
    finally:
        steps.close()
    return result


async def _push(images: ImagesStub, tag: str, quiet: bool) -> None:
    login = find_login(tag)
    display = Transfer(quiet=quiet)
    async for progress in images.Push(pb.PushRequest(image=tag, auth=pb.Auth(**vars(login)) if login else None)):
        display.show(progress)
        if progress.result and not quiet:
            cli.echo(f"{tag}: digest: {progress.result}")


async def _metadata(images: ImagesStub, reference: str, tags: tuple[str, ...]) -> str:
    """Return the JSON for ``--metadata-file``, in buildx's format but without provenance."""
    built = await images.Inspect(pb.InspectRequest(image=reference))
    document = {
        "containerimage.config.digest": built.image.id,
        "containerimage.digest": built.target_digest,
        "image.name": ",".join(str(normalize(tag)) for tag in tags),
    }
    return json.dumps(document, indent=2)


def _attach_shell(url: str) -> None:
    """Connect the terminal to the shell of a failed step until the shell exits."""
    cli.echo("You are in a shell in the failed step; changes are discarded. 'exit' ends the build.", err=True)
    asyncio.run(run_stream(url, True, True, StreamTLS()))


def print_result(image_id: str, tags: tuple[str, ...], quiet: bool) -> None:
    """Print the ID and the names of a new image."""
    if quiet:
        cli.echo(image_id)
        return
    cli.echo(f"Successfully built {image_id.partition(':')[2][:12]}")
    for tag in tags:
        cli.echo(f"Successfully tagged {familiar(tag)}" + ("" if ":" in tag.rpartition("/")[2] else ":latest"))
