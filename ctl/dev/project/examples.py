"""Proposes content for a missing file, such as a .env copied from .env.example, or a compose.yaml for a Dockerfile."""

import errno
import json
import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from itertools import product
from os.path import relpath
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.dev.project.discovery.dockerfiles import context_of, find_dockerfiles
from knarr.ctl.dev.project.discovery.files import words_of
from knarr.ctl.dev.project.questions import CreateFile
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError, causes

MARKERS = ("example", "examples", "sample", "template", "tmpl", "tpl", "dist", "default", "defaults", "skel")
"""The words in a file name that identify an example file, in order of preference."""
_DEVELOPMENT = ("dev", "development", "local", "docker", "compose")
_SUFFIXES = {"txt", "file", "in"}
DEFAULT_PORT = 8080
_PORTS = (r"(?im)^EXPOSE +(\d+)", r"(?:\s-\w*p|--publish)[ =][\d.:]+:(\d+)", r"(?:--port[=\", ]+|0\.0\.0\.0:)(\d+)")
"""Patterns for the container's port in EXPOSE, in a ``docker run`` command, and in a server's arguments."""


class _Rank(NamedTuple):
    """A sort key for possible example files. The best match sorts first."""

    lacks_marker: bool
    variant_count: int
    marker_index: int


def file_not_found(path: Path) -> FileNotFoundError:
    """Create a FileNotFoundError for ``path``, to use as the cause of another exception."""
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def find_missing_file(error: BaseException) -> Path | None:
    """Return the path of the first FileNotFoundError in an exception's chain of causes, or None."""
    for cause in causes(error):
        if isinstance(cause, FileNotFoundError) and cause.filename:
            return Path(cause.filename)
    return None


def find_example(path: Path) -> Path | None:
    """Return the example file next to a missing file, such as .env.example for .env, or None."""
    siblings = []
    with suppress(OSError):
        siblings = list(path.parent.iterdir())
    ranked = [(rank, sibling) for sibling in siblings if (rank := _rank(sibling.name, path.name))]
    return next((example for _, example in sorted(ranked) if example.is_file()), None)


def ask_to_create(path: Path, reason: str = "") -> CreateFile:
    """Return a question that offers to create a missing file, from its example if one exists.

    ``reason`` says what needs the file.
    """
    name = relpath(path)
    missing = f"{name} is missing, and {reason}." if reason else f"{name} is missing."
    example = find_example(path)
    if example is None:
        command = shlex.join(["touch", name])
        if not path.parent.exists():
            command = f"mkdir -p {shlex.quote(relpath(path.parent))} && {command}"
        remedy = f"The project has no example of it. To start with an empty one, run: {command}"
        prompt = f"{missing} Create it as an empty file?"
    else:
        command = shlex.join(["cp", relpath(example), name])
        remedy = f"To create it from the project's example, run: {command}"
        prompt = f"{missing} Copy {relpath(example)} to it?"
    return CreateFile(f"{missing} {remedy}", prompt, path, example, command)


def offer_compose_file(directory: Path) -> CreateFile | None:
    """Return a question that offers to create a compose.yaml, or None if the project has no clear main Dockerfile."""
    dockerfiles = find_dockerfiles(directory)
    dockerfiles = [path for path in dockerfiles if path.parent == directory] or dockerfiles
    dockerfiles = [path for path in dockerfiles if path.name == "Dockerfile"] or dockerfiles
    if len(dockerfiles) != 1:
        return None
    [dockerfile] = dockerfiles
    context = context_of(dockerfile, directory)
    build = json.dumps(relpath(context, directory)).replace('"."', ".")
    if dockerfile != context / "Dockerfile":
        build = f"{{context: {build}, dockerfile: {json.dumps(relpath(dockerfile, context))}}}"
    port = _guess_port([dockerfile, *sorted(directory.glob("[Rr][Ee][Aa][Dd][Mm][Ee]*"))])
    host_port = port if port >= 1024 else DEFAULT_PORT  # lower ports need root
    text = f'services: {{app: {{build: {build}, ports: ["{host_port}:{port}"]}}}}'
    command = f"echo {shlex.quote(text)} > compose.yaml"
    missing = f"The project has no compose.yaml, and no manifests. To run its {relpath(dockerfile, directory)},"
    problem = f"{missing} create a compose.yaml with your port:\n  {command}"
    prompt = f"{missing}\n'ctl dev' needs a compose.yaml, which you can edit later:\n  {text}\nCreate this file?"
    return CreateFile(problem, prompt, directory / "compose.yaml", None, command, f"{text}\n")


def _guess_port(files: Sequence[Path]) -> int:
    """Return the container port from the first of ``files`` that mentions one, or else ``DEFAULT_PORT``."""
    for file, pattern in product(files, _PORTS):
        with suppress(CtlError, OSError):
            if ports := re.findall(pattern, read_text(file)):
                return int(ports[-1])
    return DEFAULT_PORT


def _rank(candidate: str, name: str) -> _Rank | None:
    """Rank ``candidate`` as an example file for ``name``, or return None if the names are unrelated."""
    separated = re.sub(r"(?<=env)(?=example|sample)", ".", candidate.lower())
    candidate_words = set(words_of(separated))
    own_words = set(words_of(name))
    added = candidate_words - own_words - _SUFFIXES
    lacking = own_words - candidate_words
    # .env.example also serves .env.local, and .env.dev serves .env. Neither serves db.env or
    # .env.prod.
    variants = added.difference(MARKERS) | lacking
    if not variants.issubset(_DEVELOPMENT):
        return None
    markers = [index for index, word in enumerate(MARKERS) if word in added]
    is_env_variant = bool(added) and not lacking and "env" in own_words
    if not markers and not is_env_variant:
        return None
    return _Rank(not markers, len(variants), min(markers, default=0))
