"""Evaluates Skaffold's sync rules to find where a changed file belongs in a container.

File names are relative to the build context. Unlike in .dockerignore, a pattern that matches a directory does not match
the files in it. This module is pure (it does no I/O).
"""

import posixpath
import re
from collections.abc import Iterator

from knarr.control.api.serialization.documents import Document
from knarr.ctl.projects.build.inputs import Inputs
from knarr.formats.wildcards import matches_doublestar

_ARCHIVE = re.compile(r"\.(tar(\.\w+)?|tgz)$")
"""Matches tar archives, which are excluded from inferred sync because ADD would unpack them."""


def is_used(name: str, inputs: Inputs) -> bool:
    """Whether the Dockerfile reads a file."""
    return any(matches(f"{source}/**", name) for source in inputs.sources)


def sync_targets(name: str, sync: Document, inputs: Inputs, workdir: str) -> list[str]:
    """Return the container paths to sync a file to. ``workdir`` is the image's working directory."""
    targets = []
    for rule in sync.get("manual", ()):
        if matches(rule["src"], name):
            prefix = rule.get("strip", "").removeprefix("./")
            targets.append(f"{rule['dest']}/{name.removeprefix(prefix)}")
    is_inferred = any(matches(pattern, name) for pattern in sync.get("infer", ()))
    if is_inferred and not _ARCHIVE.search(name):
        targets += _copied_to(name, inputs)
    return sorted({_absolute(target, workdir) for target in targets})


def _absolute(target: str, workdir: str) -> str:
    path = posixpath.join(workdir, target)
    return posixpath.normpath("/" + path.lstrip("/"))


def _copied_to(name: str, inputs: Inputs) -> Iterator[str]:
    """Yield the paths that the Dockerfile copies a file to, either absolute or relative to the image's WORKDIR."""
    parts = name.split("/")
    for source, target in inputs.copies:
        if not matches(f"{source}/**", name):
            continue
        source_depth = 0 if source == "." else source.count("/") + 1
        below = parts[source_depth:]
        if not below and target.endswith("/"):  # a single file is copied into a directory
            below = parts[-1:]
        path = posixpath.join(target, *below)
        if posixpath.isabs(path):
            yield path
        elif not posixpath.isabs(inputs.workdir):  # otherwise the base image's WORKDIR is not known
            yield posixpath.relpath(path, inputs.workdir)


def matches(pattern: str, name: str) -> bool:
    """Whether a glob pattern, which may have ``**`` and ``{a,b}``, matches a whole path."""
    return matches_doublestar(posixpath.normpath(pattern), name)
