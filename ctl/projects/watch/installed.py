"""Finds the files that a build installs from, such as requirements.txt, which need a rebuild even if mounted."""

import re
from collections.abc import Iterator
from contextlib import suppress
from os.path import isdir, realpath
from pathlib import Path

from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.expansion import WordError, expand
from knarr.cri_runtime.build.instructions import Arg, Copy, Env, Run
from knarr.ctl.lib.globs import glob
from knarr.ctl.projects.compose.build_order import plan_of
from knarr.ctl.projects.compose.model import Service

_PACKAGE_LISTS = (
    *("requirements*.txt", "requirements/*.txt", "pyproject.toml", "Pipfile"),
    *("package.json", "Gemfile", "composer.json", "go.mod"),
)
"""Dependency files that trigger a rebuild even if the Dockerfile copies only their directory by name."""


def installed_files(service: Service, context: Path) -> set[Path]:
    """Return the files that a service's Dockerfile copies by name before a RUN step, or mounts in one."""
    found: set[Path] = set()
    with suppress(BuildError, WordError, OSError):  # the build reports them
        for source in _sources_before_run(service):
            name = f"/{source}".removesuffix("/*").lstrip("/")  # a lone * copies a directory, and names no file
            missing = [] if re.search(r"[*?[:]", name) else [context / name]  # creating it will repair the build
            for path in _matches(context, name) or missing:
                patterns = ("*.txt",) if path.name == "requirements" else _PACKAGE_LISTS
                found.update([path], *(_matches(path, pattern) for pattern in patterns))
    return {path for path in found if not isdir(path)}  # noqa: PTH112 - never raises


def _matches(directory: Path, pattern: str) -> list[Path]:
    return [Path(realpath(path)) for path in glob(pattern, directory)]


def _sources_before_run(service: Service) -> Iterator[str]:
    """Yield the paths and patterns in the context that a RUN step can read.

    The stages are read as one sequence, because a later stage can inherit or copy the files of an earlier one.
    """
    plan = plan_of(service)
    if plan is None:
        return
    args = {**plan.global_args, **service["build"].get("args", {})}
    variables: dict[str, str] = {}
    copied: list[str] = []
    for instruction in (item for stage in plan.stages for item in stage.instructions):
        match instruction:
            case Arg() | Env():
                for name, word in instruction.pairs:
                    variables[name] = args.get(name) or expand(word or "", variables)
            case Copy(from_=""):
                copied += [expand(word, variables) for word in instruction.sources]
            case Run():
                for mount in instruction.mounts:
                    options = dict(option.partition("=")[::2] for option in expand(mount, variables).split(","))
                    if options.get("type", "bind") == "bind" and "from" not in options:
                        yield options.get("source") or options.get("src", ".")
                yield from copied
                copied = []
