"""``ctl image build`` and ``ctl image from-host``: the commands that create images."""

import os
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

from knarr.ctl.client.context import Context
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.docker_config import PLATFORM
from knarr.ctl.docker.flags import parse_size
from knarr.ctl.docker.image.command import Images, image_command
from knarr.ctl.lib.console.progress import Steps
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
from knarr.ctl.projects.build.flags import parse_context, read_agent, read_build_args, read_secret
from knarr.ctl.projects.build.output import parse_output
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.run import STYLES, build_image, print_result
lazy from knarr.ctl.lib.console.spinner import spinner


@image_command("build", with_cluster=True, needs_runtime=True, short_help="Build an image from a Dockerfile.")
@cli.option("--target", default="", metavar="STAGE", help="Build only up to this stage.")
@cli.option(
    "--platform",
    "platforms",
    multiple=True,
    envvar=PLATFORM,
    metavar="OS/ARCH[,...]",
    help="Platforms to build for; repeatable [the host's].",
)
@cli.option("--no-cache", is_flag=True, help="Do not use the cache.")
@cli.option(
    "--no-cache-filter",
    "no_cache_stages",
    multiple=True,
    commas=True,
    metavar="STAGE",
    help="Do not use the cache for this stage; repeatable.",
)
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
@cli.Implied("--builder", metavar="NAME", help="Accepted for compatibility; every builder is the runtime's own.")
@cli.Implied("--load", is_flag=True, help="Accepted for compatibility; the image is always loaded.")
@cli.Implied("--rm", "--force-rm", "rm", is_flag=True, help="Accepted for compatibility; no containers remain.")
@cli.Implied("--provenance", type=cli.choice("false"), help="Accepted for compatibility; images get no attestations.")
@cli.Implied("--sbom", type=cli.choice("false"), help="Accepted for compatibility; images get no SBOM.")
async def build(
    images: Images,
    cluster: Context,
    builder: str | None,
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
    shm_size: str = cli.option("--shm-size", default="", metavar="BYTES", help="Size of /dev/shm for RUN [64m]."),
    on_error: str = cli.option(
        "--on-error",
        type=cli.choice("fail", "shell"),
        default="fail",
        help="Whether to exit when a RUN fails, or to open a shell with the failed step's environment and directory.",
    ),
    style: str | None = cli.option(
        "--progress",
        type=cli.choice(*STYLES),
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

    The runtime receives the files that have changed since the last build, unless .dockerignore excludes them. Instead
    of DIR, you can specify a tar archive (- reads it from stdin), its URL, or a git repository, where REF is a branch,
    tag or commit and SUBDIR a directory. A Dockerfile on stdin or at a URL is built without a context.

    \b
        ctl image build -t kubia examples/kubia
        ctl image build -t site https://git.example/site.git#REF:SUBDIR
    """
    if on_error == "shell":
        _require_terminal()
    for flag, path in (("--iidfile", iidfile), ("--metadata-file", metadata_file)):
        if path and not path.parent.is_dir():
            raise CtlError(f"{flag} {path}: there is no directory {path.parent}")
    warn_ignored("in ctl: builds use only the cache of this node", {"--cache-from": cache_from, "--cache-to": cache_to})
    request = Build(
        context,
        dockerfile,
        contexts=dict(map(parse_context, contexts)),
        tags=tags,
        build_args=read_build_args(build_args),
        labels=dict(text.partition("=")[::2] for text in labels),
        secrets=dict(map(read_secret, secrets)),
        agents=dict(map(read_agent, agents)),
        shm_bytes=parse_size(shm_size, "--shm-size"),
        shell_on_error=on_error == "shell",
        outputs=[parse_output(text) for text in outputs],
        iidfile=iidfile,
        metadata_file=metadata_file,
        push=push,
        style=style,
        explain=explain,
        quiet=quiet,
        **options,
    )
    # BuildKit prints its progress on stderr, while Docker's classic builder prints it on stdout.
    is_buildkit = cluster.program.prints_docker_summaries and os.environ.get("DOCKER_BUILDKIT") != "0"
    has_result = quiet or any(output.path == "-" for output in request.outputs)
    with redirect_stdout(sys.stderr if is_buildkit and not has_result else sys.stdout):
        return await build_image(images, cluster, request)


def _require_terminal() -> None:
    if not (os.isatty(0) and os.isatty(1)):
        raise CtlError("--on-error=shell needs a terminal: run it from one, or omit the flag")


def _absolute_paths(variable: str) -> str:
    """Return a PATH-style environment variable with each entry made absolute."""
    entries = os.environ.get(variable, "").split(":")
    paths = [Path(entry).absolute() for entry in entries if entry]
    return ":".join(map(str, paths))


@image_command("from-host", short_help="Create an image from programs on this host.")
async def from_host(
    images: Images,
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
    print_result(result, (tag,), quiet)
    return (tag,)
