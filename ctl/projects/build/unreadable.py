"""Decides whether a build can continue when the user has no permission to read a file in its context.

Many projects keep their database in a subdirectory of the context, which is then owned by the database's user. Docker
can build such projects, because BuildKit reads only the files that the Dockerfile uses.
"""

from os.path import realpath, relpath
from pathlib import Path, PurePath
from typing import TYPE_CHECKING

from knarr.cri_runtime.build import parser
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.inputs import BuildInputs
from knarr.cri_runtime.build.instructions import read
from knarr.cri_runtime.build.plan import plan_build
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.ctl.lib.globs import glob
from knarr.ctl.lib.parsing import cli
from knarr.formats import wildcards

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2 import BuildStart


def require_unused(context: Path, start: BuildStart, name: str) -> None:
    """Raise BuildError if the Dockerfile uses the unreadable path ``name``, and otherwise print a warning.

    The warning is needed because base images may not have been pulled yet, so their ONBUILD instructions are unknown.
    """
    sources = _list_sources(start)
    sources |= {relpath(match, context) for source in sources for match in glob(source, context)}
    sources |= {relpath(realpath(context / source), realpath(context)) for source in sources}
    for source in sources:
        # The comparison ends with the shorter path, because either path may contain the other.
        if all(map(wildcards.matches, PurePath(source).parts, PurePath(name).parts, strict=False)):
            raise BuildError(
                0,
                f"cannot read {context / name}, which the Dockerfile uses: Permission denied. "
                f"If the image does not need it, add {name} to .dockerignore",
            )
    cli.echo(f"warning: the build omits {name}, because you may not read it: add it to .dockerignore", err=True)


def _list_sources(start: BuildStart) -> set[str]:
    """Return the paths and globs that a build reads from its context. Raises BuildError."""
    dockerfile = parser.parse(start.dockerfile)
    args = dict(start.build_args)
    inputs = BuildInputs()
    for text in start.platform.split(","):
        platform = Platform.parse(text) if text else Platform.host()
        plan = plan_build(read(dockerfile), args, start.target, platform, dockerfile.escape, dict(start.contexts))
        inputs.add(plan, {}, args, dockerfile.escape)
    return inputs.paths
