"""Finds the example for a file that a project expects its user to create, such as .env."""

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
"""The words that mark an example, in the order of preference."""
_DEVELOPMENT = ("dev", "development", "local", "docker", "compose")
_SUFFIXES = {"txt", "file", "in"}


class _Rank(NamedTuple):
    """How well a file's name suits an example. The lowest is the best."""

    lacks_marker: bool
    variant_count: int
    marker_index: int


def file_not_found(path: Path) -> FileNotFoundError:
    """The cause for an error about a missing file that no system call has reported."""
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def find_missing_file(error: BaseException) -> Path | None:
    """The file whose absence has caused an error, directly or through other errors."""
    for cause in causes(error):
        if isinstance(cause, FileNotFoundError) and cause.filename:
            return Path(cause.filename)
    return None


def find_example(path: Path) -> Path | None:
    """The example beside a missing file.

    For .env, that may be .env.example, env.sample, example.env and others.
    """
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
    """The question for a missing file."""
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
    """How well a file's name suits the example for ``name``; None if it does not. Pure."""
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
