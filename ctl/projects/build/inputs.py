"""Analyzes a Dockerfile to find which context files it reads and where they end up in the image."""

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from knarr.cri_runtime.build import parser, plan
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.expansion import WordError, expand
from knarr.cri_runtime.build.instructions import Arg, Copy, Env, Run, Workdir, read
from knarr.storage.user_files import read_file

_VARIABLE = re.compile(r"\$\{?(\w+)")


class CopiedPath(NamedTuple):
    """The source and destination of a COPY. A relative destination is based on the base image's WORKDIR."""

    source: str
    target: str


@dataclass
class _Stage:
    workdir: str = "."
    variables: dict[str, str] = field(default_factory=dict)
    copies: tuple[CopiedPath, ...] = ()


class Inputs(NamedTuple):
    """The files and images that a Dockerfile uses.

    ``sources`` lists the context paths read by any stage. ``copies`` and ``workdir`` describe the final image.
    """

    sources: tuple[str, ...] = (".",)
    copies: tuple[CopiedPath, ...] = ()
    workdir: str = "."
    images: tuple[str, ...] = ()


def read_inputs(dockerfile: Path, args: Mapping[str, str], target: str = "") -> Inputs:
    """Analyze a Dockerfile's inputs. If the analysis fails, assume that the whole context is used."""
    sources: list[str] = []
    stages: dict[int | str, _Stage] = {}
    try:
        parsed = parser.parse(read_file(dockerfile))
        build = plan.plan_build(read(parsed), args, target, escape=parsed.escape)
        for stage in build.stages:
            base = stages.get(stage.base, _Stage())
            state = stages[stage.number] = replace(base, variables={**base.variables})
            for instruction in stage.instructions:
                sources += _evaluate(instruction, state, {**build.global_args, **args}, parsed.escape)
    except BuildError, WordError, OSError:
        return Inputs()
    # A Dockerfile that copies nothing may rely on the ONBUILD instructions of its base.
    return Inputs(tuple(dict.fromkeys(sources or ["."])), state.copies, state.workdir, tuple(build.images))


def _evaluate(instruction: object, stage: _Stage, args: Mapping[str, str], escape: str) -> list[str]:
    """Apply an instruction to ``stage``, and return the context paths that it reads. Raises WordError."""

    def value_of(word: str) -> str:
        if any(name not in stage.variables for name in _VARIABLE.findall(word)):
            raise WordError(f"{word} may depend on the environment of the base image")
        return expand(word, stage.variables, escape)

    match instruction:
        case Arg() | Env():
            for name, word in instruction.pairs:
                try:
                    is_given = isinstance(instruction, Arg) and name in args
                    stage.variables[name] = args[name] if is_given else value_of(word or "")
                except WordError:
                    stage.variables.pop(name, None)
        case Workdir():
            stage.workdir = posixpath.join(stage.workdir, value_of(instruction.path))
        case Copy(from_=""):
            paths = [posixpath.normpath(f"./{value_of(word)}") for word in instruction.sources if "://" not in word]
            if not instruction.parents and not instruction.exclude:
                target = posixpath.join(stage.workdir, value_of(instruction.target))
                is_directory = posixpath.normpath(target) == posixpath.normpath(stage.workdir) or target.endswith(".")
                stage.copies += tuple(CopiedPath(path, target + "/" * is_directory) for path in paths)
            return paths
        case Run() if not all(re.search("from=|type=(?!bind)", mount) for mount in instruction.mounts):
            # A mount without a type or from= binds the context, and the command may read any file of it.
            return ["."]
    return []
