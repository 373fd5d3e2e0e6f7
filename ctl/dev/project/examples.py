"""Finds the example for a file that a project expects its user to create, such as .env."""

import re
import shlex
from contextlib import suppress
from os.path import relpath
from pathlib import Path

from knarr.ctl.dev.project.discovery.files import words_of
from knarr.ctl.dev.project.questions import CreateFile

MARKERS = ("example", "examples", "sample", "template", "tmpl", "tpl", "dist", "default", "defaults", "skel")
"""The words that mark an example, in the order of preference."""
_DEVELOPMENT = ("dev", "development", "local", "docker", "compose")
_SUFFIXES = {"txt", "file", "in"}


def find_example(path: Path) -> Path | None:
    """The example beside a missing file. For .env, that may be .env.example, env.sample, example.env and others."""
    ranked = []
    with suppress(OSError):
        ranked = [(rank, other) for other in path.parent.iterdir() if (rank := _rank(other.name, path.name))]
    return next((other for _, other in sorted(ranked) if other.is_file()), None)


def ask_to_create(path: Path) -> CreateFile:
    """The question for a missing file."""
    name, example = relpath(path), find_example(path)
    if example is None:
        remedy = f"The project has no example of it. To start with an empty one, run: {shlex.join(['touch', name])}"
        return CreateFile(f"{name} is missing. {remedy}", f"{name} is missing. Create it as an empty file?", path, None)
    command = shlex.join(["cp", relpath(example), name])
    problem = f"{name} is missing. To create it from the project's example, run: {command}"
    return CreateFile(problem, f"{name} is missing. Copy {relpath(example)} to it?", path, example)


def _rank(candidate: str, name: str) -> tuple[int, ...]:
    """How well a file's name suits the example for ``name``, the lowest first; empty if it does not. Pure."""
    own, other = {*words_of(name)}, {*words_of(re.sub(r"(?<=env)(?=example|sample)", ".", candidate.lower()))}
    added, lacking = other - own - _SUFFIXES, own - other
    markers = [number for number, word in enumerate(MARKERS) if word in added]
    variants = (added - {*MARKERS}) | lacking
    # .env.example also serves .env.local, and .env.dev serves .env. Neither serves db.env or .env.prod.
    if not variants <= {*_DEVELOPMENT} or not (markers or (added and not lacking and "env" in own)):
        return ()
    return not markers, len(variants), min(markers, default=0)
