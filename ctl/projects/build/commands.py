"""``ctl image build`` and ``ctl image from-host``: the commands that create images."""

import json
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from knarr.containers.image_names import familiar
from knarr.cri_runtime.build.context import remote
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import HEAD_BYTES, is_archive, tar_directory
from knarr.ctl.client.fast_config import has_more_servers
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.command import image_command
from knarr.ctl.client.images.credentials import all_logins, find_login, has_helpers
from knarr.ctl.client.images.docker_config import PLATFORM, default_proxies
from knarr.ctl.lib.console.progress import Steps, Transfer, build_display
from knarr.ctl.lib.console.text_files import read_stdin
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.projects.build.context import DOCKERFILE, read_dockerfile, read_ignore
from knarr.ctl.projects.build.named_contexts import named_contexts
from knarr.ctl.projects.build.output import parse_output, tags_for_build, write_output
from knarr.rpc.blocking_client import CallFailed
from knarr.storage.user_files import read_file, read_stream
from knarr.trees.entry import CHUNK_BYTES

if TYPE_CHECKING:
    from knarr.ctl.client.context import Context
    from knarr.protos.knarr.images_pb2 import BuildRequest, BuildStart
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

_STYLES = ("auto", "plain", "tty")
_EPOCH_ARG = "SOURCE_DATE_EPOCH"


@image_command("build", with_cluster=True, short_help="Build an image from a Dockerfile.")
@cli.option("--target", default="", metavar="STAGE", help="Build only up to this stage.")
@cli.option(
    "--platform",
    multiple=True,
    envvar=PLATFORM,
    metavar="OS/ARCH[,...]",
    help="Platforms to build for; repeatable [the host's].",
)
@cli.option("--no-cache", is_flag=True, help="Do not use the cache.")
@cli.option("--pull", is_flag=True, help="Always pull newer versions of base images.")
@cli.option(
    "--network",
    type=cli.choice("default", "none", "host"),
    default="default",
    help="Network for RUN instructions [an isolated pod network]. Choosing host also allows RUN --network=host.",
)
@cli.option(
    "--add-host",
    "hosts",
    multiple=True,
    commas=True,
    metavar="NAME=ADDRESS",
    help="Add an entry to /etc/hosts for RUN instructions; repeatable.",
)
@cli.Implied("--load", is_flag=True, help="Accepted for compatibility; the image is always loaded.")
@cli.Implied("--rm", "--force-rm", "rm", is_flag=True, help="Accepted for compatibility; no containers remain.")
@cli.Implied("--provenance", type=cli.choice("false"), help="Accepted for compatibility; images get no attestations.")
@cli.Implied("--sbom", type=cli.choice("false"), help="Accepted for compatibility; images get no SBOM.")
async def build(
    images: "ImagesStub",
    cluster: "Context",
    load: bool,
    rm: bool,
    provenance: str | None,
    sbom: str | None,
    context: str = cli.argument(metavar="DIR|TAR|URL|-"),
    tags: tuple[str, ...] = cli.option(
        "-t", "--tag", multiple=True, metavar="NAME[:TAG]", help="Name and tag of the image; repeatable."
    ),
    dockerfile: str | None = cli.option(
        "-f", "--file", metavar="FILE", help="Path of the Dockerfile, or - for stdin [DIR/Dockerfile]."
    ),
    build_args: tuple[str, ...] = cli.option(
        "--build-arg", multiple=True, metavar="NAME[=VALUE]", help="Set a build argument (ARG); repeatable."
    ),
    labels: tuple[str, ...] = cli.option(
        "--label", multiple=True, metavar="NAME[=VALUE]", help="A label for the image."
    ),
    secrets: tuple[str, ...] = cli.option(
        "--secret",
        multiple=True,
        metavar="id=NAME[,src=FILE|,env=VARIABLE]",
        help="A secret for RUN --mount=type=secret; repeatable.",
    ),
    agents: tuple[str, ...] = cli.option(
        "--ssh",
        multiple=True,
        metavar="default|ID[=SOCKET]",
        help="An ssh agent for RUN --mount=type=ssh [$SSH_AUTH_SOCK]; repeatable.",
    ),
    outputs: tuple[str, ...] = cli.option(
        "-o",
        "--output",
        multiple=True,
        metavar="DIR|-|type=TYPE[,dest=PATH]",
        help="Also export to a directory (type=local), an archive (tar, oci, docker) or stdout (-); repeatable.",
    ),
    on_error: str = cli.option(
        "--on-error",
        type=cli.choice("fail", "shell"),
        default="fail",
        help="Whether to exit when a RUN fails, or to open a shell with the failed step's environment and directory.",
    ),
    style: str | None = cli.option(
        "--progress",
        type=cli.choice(*_STYLES),
        help="Progress output: tty updates lines in place, plain appends them [auto: tty on a terminal].",
    ),
    explain: bool = cli.option("--explain", help="Explain for each step that runs why it was not cached."),
    iidfile: Path | None = cli.option("--iidfile", type=cli.PATH, metavar="FILE", help="Write the image ID to FILE."),
    metadata_file: Path | None = cli.option(
        "--metadata-file", type=cli.PATH, metavar="FILE", help="Write digests and names of the image as JSON."
    ),
    push: bool = cli.option("--push", help="Push the image after the build."),
    contexts: tuple[str, ...] = cli.option(
        "--build-context",
        multiple=True,
        metavar="NAME=DIR|URL|IMAGE",
        help="Additional build context for FROM, COPY --from and RUN --mount=from; repeatable.",
    ),
    cache_from: tuple[str, ...] = cli.option(
        "--cache-from",
        multiple=True,
        metavar="SOURCE",
        help="Accepted for compatibility; only the local cache is used.",
    ),
    cache_to: tuple[str, ...] = cli.option(
        "--cache-to", multiple=True, metavar="PLACE", help="Accepted for compatibility, like --cache-from."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Print only the image ID."),
    **options: Any,
) -> tuple[str, ...]:
    """Build an image from the Dockerfile and the files of DIR.

    DIR is sent to the runtime, except the files that its .dockerignore excludes. Instead of DIR, you can specify a tar
    archive (- reads it from stdin), its URL, or a git repository, where REF is a branch, tag or commit and SUBDIR a
    directory. A Dockerfile on stdin or at a URL is built without a context.

    \b
        ctl image build -t kubia examples/kubia
        ctl image build -t site https://git.example/site.git#REF:SUBDIR
    """
    if on_error == "shell":
        _require_terminal()
    for flag, path in (("--iidfile", iidfile), ("--metadata-file", metadata_file)):
        if path and not path.parent.is_dir():
            raise CtlError(f"{flag} {path}: there is no directory {path.parent}")
    parsed_outputs = [parse_output(text) for text in outputs]
    push = push or any(output.push for output in parsed_outputs)
    if push and not tags:
        raise CtlError("--push needs a name to push to: add --tag REGISTRY/NAME")
    options["platform"] = ",".join(filter(None, options["platform"]))
    start = pb.BuildStart(
        build_args=_build_args(build_args),
        labels=dict(_pair(x) for x in labels),
        secrets=dict(read_secret(text) for text in secrets),
        agents=dict(read_agent(text) for text in agents),
        shell_on_error=on_error == "shell",
        **options,
    )
    to_stdout = any(output.path == "-" for output in parsed_outputs)
    warn_ignored("in ctl: builds use only the cache of this node", {"--cache-from": cache_from, "--cache-to": cache_to})
    steps = build_display(sys.stderr if to_stdout else sys.stdout, style or _default_style(), quiet, explain)
    async with AsyncExitStack() as cleanup:
        built_as = await cleanup.enter_async_context(tags_for_build(images, parsed_outputs, tags, start.platform))
        start.tags = built_as  # type: ignore[assignment]  # plain messages have no list type
        files = _open_context(context, dockerfile, start, cleanup.enter_context(ExitStack()))
        async with named_contexts(images, contexts) as named:
            start.contexts = named  # type: ignore[assignment]  # plain messages have no map type
            if has_more_servers(cluster) and not options["pull"]:
                from knarr.ctl.projects.build.base_images import fetch_bases

                await fetch_bases(cluster.layout, images, start)
            logins = all_logins(await _images_to_pull(images, start, options) if has_helpers() else None)
            start.logins = {name: pb.Auth(**vars(login)) for name, login in logins.items()}  # type: ignore[assignment]
            with named_dockerfile(dockerfile):
                result = await follow(images, start, files, steps)
        if iidfile:
            iidfile.write_text(result)
        if metadata_file:
            metadata_file.write_text(await _metadata(images, built_as[0] if built_as else result, tags))
        for output in parsed_outputs:
            await write_output(images, output, result, built_as, unnamed=not tags)
    if not to_stdout:
        _print_result(result, tags, quiet)
    if push:
        for tag in tags:
            await _push(images, tag, quiet or to_stdout)
    return tags


def _default_style() -> str:
    style = os.environ.get("BUILDKIT_PROGRESS") or "auto"
    warn_ignored(f"in ctl, which has {', '.join(_STYLES)}", {f"BUILDKIT_PROGRESS={style}": style not in _STYLES})
    return style if style in _STYLES else "auto"


async def _images_to_pull(images: "ImagesStub", start: "BuildStart", options: dict[str, Any]) -> list[str] | None:
    """Return the images that a build may pull, or None if the Dockerfile is inside the context archive.

    The list limits which credential helpers run, because they can be slow or ask for a passphrase.
    """
    if not start.dockerfile:
        return None
    from knarr.ctl.projects.build.base_images import list_bases

    missing = []
    for name in (*list_bases(start), *dict(start.contexts).values()):
        try:
            await images.Inspect(pb.InspectRequest(image=name))
            missing += [name] if options["pull"] or options["platform"] else []
        except CallFailed:
            missing.append(name)
    return missing


@contextmanager
def named_dockerfile(name: str | None) -> Iterator[None]:
    """Prefix errors with the file name from ``--file`` instead of ``Dockerfile``."""
    try:
        yield
    except CallFailed as err:
        if name in (None, "-") or not err.details.startswith(f"{DOCKERFILE}:"):
            raise
        raise CtlError(f"{name}{err.details.removeprefix(DOCKERFILE)}") from err


async def follow(images: "ImagesStub", start: "BuildStart", chunks: Iterator[bytes], steps: Any) -> str:
    """Run a build, display its progress, and return the image ID."""
    result = ""
    try:
        async for progress in images.Build(_requests(start, chunks)):
            if progress.status == "shell":
                _attach_shell(progress.text)
                continue
            steps.show(progress)
            result = progress.result or result
    finally:
        steps.close()
    return result


async def _push(images: "ImagesStub", tag: str, quiet: bool) -> None:
    login = find_login(tag)
    display = Transfer(quiet=quiet)
    async for progress in images.Push(pb.PushRequest(image=tag, auth=pb.Auth(**vars(login)) if login else None)):
        display.show(progress)
        if progress.result and not quiet:
            cli.echo(f"{tag}: digest: {progress.result}")


async def _metadata(images: "ImagesStub", reference: str, tags: tuple[str, ...]) -> str:
    """Return the JSON for ``--metadata-file``, in buildx's format but without provenance."""
    from knarr.cri_runtime.images.oci.reference import normalize

    built = await images.Inspect(pb.InspectRequest(image=reference))
    document = {
        "containerimage.config.digest": built.image.id,
        "containerimage.digest": built.target_digest,
        "image.name": ",".join(str(normalize(tag)) for tag in tags),
    }
    return json.dumps(document, indent=2)


def _require_terminal() -> None:
    if not (os.isatty(0) and os.isatty(1)):
        raise CtlError("--on-error=shell needs a terminal: run it from one, or omit the flag")


def _attach_shell(url: str) -> None:
    """Connect the terminal to the shell of a failed step until the shell exits."""
    import asyncio

    from knarr.ctl.lib.console.stream_client import StreamTLS, run_stream

    cli.echo("You are in a shell in the failed step; changes are discarded. 'exit' ends the build.", err=True)
    asyncio.run(run_stream(url, True, True, StreamTLS()))


def _print_result(image_id: str, tags: tuple[str, ...], quiet: bool) -> None:
    if quiet:
        cli.echo(image_id)
        return
    cli.echo(f"Successfully built {image_id.partition(':')[2][:12]}")
    for tag in tags:
        cli.echo(f"Successfully tagged {familiar(tag)}" + ("" if ":" in tag.rpartition("/")[2] else ":latest"))


def _build_args(texts: Iterable[str]) -> dict[str, str]:
    """Parse the ``--build-arg`` values, adding Docker's configured proxies and SOURCE_DATE_EPOCH as defaults."""
    epoch = os.environ.get(_EPOCH_ARG)
    return {**default_proxies(), **({_EPOCH_ARG: epoch} if epoch else {}), **dict(map(_build_arg, texts))}


def _build_arg(text: str) -> tuple[str, str]:
    """Parse ``NAME=VALUE``, or read a bare ``NAME`` from the environment. Raises CtlError if it is unset."""
    name, equals, value = text.partition("=")
    if not equals and name not in os.environ:
        raise CtlError(f"--build-arg {name}: {name} is not set in the environment; use {name}=VALUE")
    return name, value if equals else os.environ[name]


def read_secret(text: str) -> tuple[str, bytes]:
    """Parse a ``--secret`` value, and return the secret's ID and content.

    Without ``src`` or ``env``, the ID is used as the name of an environment variable or else a file.
    """
    fields = dict(part.partition("=")[::2] for part in text.split(","))
    name = fields.pop("id", "")
    source = fields.pop("src", fields.pop("source", ""))
    variable = fields.pop("env", "" if source or name not in os.environ else name)
    fields.pop("type", "")
    if not name or fields:
        raise CtlError(f"--secret {text}: write id=NAME,src=FILE or id=NAME,env=VARIABLE")
    if variable:
        if variable not in os.environ:
            raise CtlError(f"--secret {text}: {variable} is not set in the environment")
        return name, os.environ[variable].encode("utf-8", "surrogateescape")
    try:
        return name, read_file(source or name)
    except OSError as err:
        raise CtlError(f"--secret {text}: cannot read {source or name}: {err.strerror}") from err


def read_agent(text: str) -> tuple[str, str]:
    """Parse an ``--ssh`` value into (ID, socket path). The default socket is $SSH_AUTH_SOCK. Raises CtlError."""
    name, equals, path = text.partition("=")
    path = path if equals else os.environ.get("SSH_AUTH_SOCK", "")
    if not name or not path:
        raise CtlError(
            f"--ssh {text}: there is no SSH_AUTH_SOCK in the environment: start an agent, or write ID=SOCKET"
        )
    socket_path = Path(path).absolute()
    if socket_path.is_socket():
        return name, str(socket_path)
    hint = ": add keys to an agent with ssh-add, and specify its socket" if socket_path.is_file() else ""
    raise CtlError(f"--ssh {text}: {path} is not a socket{hint}")


def _pair(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    return name, value


def _open_context(context: str, dockerfile: str | None, start: "BuildStart", opened: ExitStack) -> Iterator[bytes]:
    """Return the build context as a tar stream, and store the Dockerfile in ``start``. Raises CtlError.

    The stream is valid until ``opened`` is closed.
    """
    if context == "-":
        if dockerfile == "-":
            raise CtlError("stdin cannot be both the Dockerfile and the context")
        return _from_stream(sys.stdin.buffer, dockerfile, start)
    if remote.is_url(context):
        if dockerfile == "-":
            start.dockerfile = read_stdin()
        return _from_stream(remote.download(context, opened), dockerfile, start)
    if remote.is_repository(context) and not Path(context).exists():
        return _from_repository(remote.clone(context, opened), dockerfile, start)
    path = Path(context)
    if path.is_file():
        return _from_stream(opened.enter_context(path.open("rb")), dockerfile, start)
    if not path.is_dir():
        raise CtlError(f"there is no directory or archive {context} to build from")
    start.dockerfile = read_stdin() if dockerfile == "-" else read_dockerfile(path, dockerfile)
    if not start.dockerfile.strip():
        raise CtlError(f"the Dockerfile {dockerfile or path / DOCKERFILE} is empty")

    def on_denied(name: str) -> None:
        from knarr.ctl.projects.build.unreadable import require_unused

        require_unused(path, start, name)

    return tar_directory(path, read_ignore(path, None if dockerfile == "-" else dockerfile), on_denied)


def _from_repository(path: Path, dockerfile: str | None, start: "BuildStart") -> Iterator[bytes]:
    """Return a cloned Git directory as a tar stream, without applying .dockerignore."""
    if dockerfile == "-":
        start.dockerfile = read_stdin()
    else:
        # Let the runtime read the Dockerfile, so that a symlink in the repository cannot expose a host file.
        start.dockerfile_path = dockerfile or DOCKERFILE
    # .dockerignore is meant for the files in a working directory, so it does not apply to a clone.
    return tar_directory(path, Ignore())


def _from_stream(file: IO[bytes], dockerfile: str | None, start: "BuildStart") -> Iterator[bytes]:
    head = file.read(HEAD_BYTES)
    if not is_archive(head):
        start.dockerfile = head + read_stream(file, "the Dockerfile")
        return iter(())
    if start.dockerfile:
        return _rest(head, file)
    if dockerfile and Path(dockerfile).is_file():
        start.dockerfile = read_file(dockerfile)
    else:
        start.dockerfile_path = dockerfile or DOCKERFILE
    return _rest(head, file)


def _rest(head: bytes, file: IO[bytes]) -> Iterator[bytes]:
    yield head
    while chunk := file.read(CHUNK_BYTES):
        yield chunk


def _requests(start: "BuildStart", chunks: Iterator[bytes]) -> "Iterator[BuildRequest]":
    yield pb.BuildRequest(start=start)
    for data in chunks:
        yield pb.BuildRequest(context=data)


def _absolute_paths(variable: str) -> str:
    """Return a PATH-style environment variable with each entry made absolute."""
    entries = os.environ.get(variable, "").split(":")
    paths = [Path(entry).absolute() for entry in entries if entry]
    return ":".join(map(str, paths))


@image_command("from-host", short_help="Create an image from programs on this host.")
async def from_host(
    images: "ImagesStub",
    programs: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="PROGRAM..."),
    tag: str = cli.option("-t", "--tag", required=True, metavar="NAME[:TAG]", help="Name and tag of the image."),
    include: tuple[str, ...] = cli.option(
        "--include", multiple=True, metavar="PATH", help="Additional file or directory to copy; repeatable."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Print only the image ID."),
) -> tuple[str, ...]:
    """Create an image from programs on this host, without a registry.

    Copies each PROGRAM, the shared libraries it loads and, for Python, the standard library. A shell and tar are also
    included, and the CA certificates that OpenSSL trusts. If a PROGRAM depends on your LD_LIBRARY_PATH, SSL_CERT_FILE
    or SSL_CERT_DIR, the image sets them too. The image is named by --tag and runs the first PROGRAM.

    \b
        ctl image from-host python3 --tag python:host
        ctl image from-host curl --tag curl:host --include /etc/services
    """
    from knarr.ctl.lib.console.spinner import spinner

    request = pb.FromHostRequest(
        programs=[str(Path(name).absolute()) if "/" in name else name for name in programs],
        tag=tag,
        include=[str(Path(path).absolute()) for path in include],
        path=os.environ.get("PATH", ""),
        environment={name: _absolute_paths(name) for name in ("LD_LIBRARY_PATH", "SSL_CERT_FILE", "SSL_CERT_DIR")},
    )
    result = ""
    with spinner(f"Creating {tag}"):
        steps = Steps(quiet=quiet)
        async for progress in images.FromHost(request):
            steps.show(progress)
            result = progress.result or result
    _print_result(result, (tag,), quiet)
    return (tag,)
