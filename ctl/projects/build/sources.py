"""Opens the context of a build, which is a directory, an archive, a URL or a Git repository."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO, TYPE_CHECKING

from knarr.cri_runtime.build.context import remote
from knarr.cri_runtime.build.context.ignore import DOCKERIGNORE, Ignore
from knarr.cri_runtime.build.context.packing import HEAD_BYTES, is_archive, tar_directory
from knarr.ctl.lib.console.text_files import read_stdin
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.build.context import DOCKERFILE, find_dockerfile, read_dockerfile, read_ignore
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.upload import Directory, Files
from knarr.storage.user_files import read_file, read_stream
from knarr.trees.entry import CHUNK_BYTES
lazy from knarr.ctl.projects.build.unreadable import require_unused

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2 import BuildStart


def open_source(build: Build, start: BuildStart, opened: ExitStack) -> Files:
    """Return the files of the build context, and store the Dockerfile in ``start``. Raises CtlError.

    The files can be read until ``opened`` is closed.
    """
    context = build.context
    dockerfile = build.dockerfile
    start.dockerfile = build.dockerfile_inline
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
    return _from_directory(path, build, start)


def _from_directory(path: Path, build: Build, start: BuildStart) -> Files:
    dockerfile = build.dockerfile
    if not start.dockerfile:
        start.dockerfile = read_stdin() if dockerfile == "-" else read_dockerfile(path, dockerfile)
    if not start.dockerfile.strip():
        raise CtlError(f"the Dockerfile {dockerfile or path / DOCKERFILE} is empty")

    def on_denied(name: str) -> None:
        require_unused(path, start, name)

    name = None if dockerfile == "-" else dockerfile
    ignore = read_ignore(path, name)
    if not build.keeps_context:
        return tar_directory(path, ignore, on_denied)
    own_rules = Path(f"{find_dockerfile(path, name)}{DOCKERIGNORE}")
    return Directory(path, ignore, on_denied, own_rules.resolve() if own_rules.exists() else None)


def _from_repository(path: Path, dockerfile: str | None, start: BuildStart) -> Iterator[bytes]:
    """Return a cloned Git directory as a tar stream, without applying .dockerignore."""
    if dockerfile == "-":
        start.dockerfile = read_stdin()
    else:
        # Let the runtime read the Dockerfile, so that a symlink in the repository cannot expose a host file.
        start.dockerfile_path = dockerfile or DOCKERFILE
    # .dockerignore is meant for the files in a working directory, so it does not apply to a clone.
    return tar_directory(path, Ignore())


def _from_stream(file: IO[bytes], dockerfile: str | None, start: BuildStart) -> Iterator[bytes]:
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
