"""Finds the template for a missing file that the user is expected to create, such as .env.example for .env."""

import errno
import os
import re
import shlex
from contextlib import suppress
from os.path import relpath
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.dev.project.discovery.files import words_of
from knarr.ctl.dev.project.questions import CreateFile
from knarr.ctl.lib.errors import causes

MARKERS = (
    "example",
    "examples",
    "sample",
    "template",
    "tmpl",
    "tpl",
    "dist",
    "default",
    "defaults",
    "skel",
)
"""The words in a file name that identify an example file, in order of preference."""
_DEVELOPMENT = ("dev", "development", "local", "docker", "compose")
_SUFFIXES = {"txt", "file", "in"}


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
    ranked = []
    for sibling in siblings:
        rank = _rank(sibling.name, path.name)
        if rank is not None:
            ranked.append((rank, sibling))
    for _, example in sorted(ranked):
        if example.is_file():
            return example
    return None


def ask_to_create(path: Path) -> CreateFile:
    """Return a question that offers to create a missing file, from its example if one exists."""
    name = relpath(path)
    missing = f"{name} is missing."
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
    return CreateFile(f"{missing} {remedy}", prompt, path, example)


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
