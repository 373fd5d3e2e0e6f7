"""Decides whether an image uses a file of its context, and where its sync rules copy that file. Pure.

A file's ``name`` is relative to the context. Unlike in .dockerignore, a sync pattern that matches a directory does not
match the files in it.
"""

import posixpath
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from knarr.control.api.serialization.documents import Document
from knarr.ctl.projects.build.inputs import Inputs

_ARCHIVE = re.compile(r"\.(tar(\.\w+)?|tgz)$")
"""ADD unpacks these, which a sync would not."""


def is_used(name: str, inputs: Inputs) -> bool:
    """Whether the Dockerfile reads a file."""
    return any(matches(f"{source}/**", name) for source in inputs.sources)


def sync_targets(name: str, sync: Document, inputs: Inputs, workdir: str) -> list[str]:
    """Where a file belongs in a container whose image has ``workdir``. Empty if no rule applies."""
    targets = [
        f"{rule['dest']}/{name.removeprefix(rule.get('strip', '').removeprefix('./'))}"
        for rule in sync.get("manual", ())
        if matches(rule["src"], name)
    ]
    if any(matches(pattern, name) for pattern in sync.get("infer", ())) and not _ARCHIVE.search(name):
        targets += _copied_to(name, inputs)
    return sorted({posixpath.normpath("/" + posixpath.join(workdir, target).lstrip("/")) for target in targets})


def _copied_to(name: str, inputs: Inputs) -> Iterator[str]:
    """A relative result starts at the image's working directory."""
    parts = name.split("/")
    for source, target in inputs.copies:
        if not matches(f"{source}/**", name):
            continue
        below = parts[0 if source == "." else source.count("/") + 1 :]
        path = posixpath.join(target, *(below or (parts[-1:] if target.endswith("/") else ())))
        if posixpath.isabs(path):
            yield path
        elif not posixpath.isabs(inputs.workdir):  # or else the WORKDIR of the base image is not known
            yield posixpath.relpath(path, inputs.workdir)


def matches(pattern: str, name: str) -> bool:
    """Whether a glob pattern, which may have ``**`` and ``{a,b}``, matches a whole path."""
    if group := re.search(r"\{([^{}]*,[^{}]*)\}", pattern):
        return any(matches(pattern.replace(group[0], choice, 1), name) for choice in group[1].split(","))
    return _matches_parts(posixpath.normpath(pattern).replace("[^", "[!").split("/"), name.split("/"))


def _matches_parts(pattern: Sequence[str], parts: Sequence[str]) -> bool:
    if not pattern:
        return not parts
    if pattern[0] == "**":
        return any(_matches_parts(pattern[1:], parts[start:]) for start in range(len(parts) + 1))
    return bool(parts) and fnmatchcase(parts[0], pattern[0]) and _matches_parts(pattern[1:], parts[1:])
