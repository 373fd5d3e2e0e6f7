"""Decide which stages a build needs, and in which order.

A stage needs the stage it is based on and those it copies from. Stages that the target does not need are not built.

This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches

from knarr.cri_runtime.build.errors import DockerfileError, PlanError, docker_warning
from knarr.cri_runtime.build.expansion import WordError, expand
from knarr.cri_runtime.build.instructions import Arg, Copy, From, Instruction, OnBuild, Run, read_triggers
from knarr.cri_runtime.build.mounts import MountError, parse_mounts
from knarr.cri_runtime.build.state import PROXY_ARGS
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.cri_runtime.images.oci.reference import normalize

SCRATCH = "scratch"


@dataclass(frozen=True)
class Stage:
    """A FROM and the instructions after it."""

    number: int
    name: str | None
    line: int
    base: int | str
    """The stage's base, which is the index of an earlier stage, an image name, or ``scratch``."""
    platform: str
    instructions: tuple[Instruction, ...]

    @property
    def title(self) -> str:
        """The name of the stage as it is shown to users."""
        return self.name or str(self.number)


@dataclass(frozen=True)
class Plan:
    """The stages to build, in dependency order. The target stage comes last."""

    stages: tuple[Stage, ...]
    global_args: Mapping[str, str]
    """The predefined build arguments, and the arguments that are declared before the first FROM."""
    unused_args: tuple[str, ...]
    """Build arguments that no ARG in the file declares."""
    warnings: tuple[str, ...] = ()
    """Warnings about references to stages that BuildKit refuses."""
    stage_names: tuple[str, ...] = ()
    """The names of all stages in the file, including those that the build does not need."""

    @property
    def images(self) -> list[str]:
        """The images that the stages are based on, or take files from."""
        stages = {stage.number: stage for stage in self.stages}
        names = []
        for stage in self.stages:
            sources = [name for instruction in stage.instructions for name in _sources(instruction)]
            names += [stage.base] if isinstance(stage.base, str) and stage.base != "scratch" else []
            names += [name for name in sources if name != SCRATCH and find_stage(name, stage, stages) is None]
        return list(dict.fromkeys(names))


def platform_args(platform: Platform) -> dict[str, str]:
    """The predefined arguments for the target platform and the build platform."""
    host = Platform.host()
    return {
        **{f"TARGET{key}": value for key, value in _platform_parts(platform)},
        **{f"BUILD{key}": value for key, value in _platform_parts(host)},
    }


def _platform_parts(platform: Platform) -> Iterator[tuple[str, str]]:
    yield "PLATFORM", str(platform)
    yield "OS", platform.os
    yield "OSVERSION", ""
    yield "ARCH", platform.architecture
    yield "VARIANT", platform.variant


_PREDEFINED = PROXY_ARGS | {"SOURCE_DATE_EPOCH"}


def plan_build(
    instructions: Sequence[Instruction],
    build_args: Mapping[str, str],
    target: str = "",
    platform: Platform | None = None,
    escape: str = "\\",
    contexts: Collection[str] = (),
) -> Plan:
    """Decide which stages are needed to build ``target``. Raises PlanError.

    ``target`` is a stage name or number, and defaults to the last stage. ``contexts`` lists the named build contexts,
    which override stages of the same name.
    """
    names = [instruction.name for instruction in instructions if isinstance(instruction, From)]
    automatic = platform_args(platform or Platform.host())
    automatic["TARGETSTAGE"] = target or (names and names[-1]) or "default"
    global_args = _global_args(instructions, build_args, automatic, escape)
    stages = _stages(instructions, global_args, escape, contexts)
    target_stage = _target(stages, target)
    declared = {name for i in instructions if isinstance(i, Arg) for name, _ in i.pairs}
    required = tuple(stages[number] for number in sorted(_required_stages(stages, target_stage, escape)))
    for stage in required:
        _check_mounts(stage)
    warnings = list(_docker_warnings(instructions, stages, global_args, escape))
    if target.isdecimal():
        warnings.append(docker_warning(0, f"--target={target} is not the name of a stage"))
    unused_args = sorted(set(build_args) - declared - _PREDEFINED - set(automatic))
    return Plan(required, global_args, tuple(unused_args), tuple(warnings), tuple(filter(None, names)))


def _check_mounts(stage: Stage) -> None:
    """Report invalid mounts before the build begins. A mount with variables is checked only when its step runs."""
    for instruction in stage.instructions:
        if isinstance(instruction, Run):
            try:
                parse_mounts([text for text in instruction.mounts if "$" not in text])
            except MountError as err:
                raise DockerfileError(instruction.line, f"RUN {err}") from err


def _docker_warnings(
    instructions: Sequence[Instruction], stages: Sequence[Stage], args: Mapping[str, str], escape: str
) -> Iterator[str]:
    """Check the references to stages and images as BuildKit does, even in stages that the build does not need."""
    starts = [instruction for instruction in instructions if isinstance(instruction, From)]
    for start, stage in zip(starts, stages, strict=True):
        image = _expand(start.image, args, escape, start.line)
        if isinstance(stage.base, int) and image != image.lower():
            yield docker_warning(start.line, f"FROM needs the name of a stage in lower case: {image.lower()}")
        elif isinstance(stage.base, str) and not _is_image_name(image):
            yield docker_warning(start.line, f'"{image}" is not a valid image name')
        if start.platform and not stage.platform:
            yield docker_warning(start.line, f"--platform={start.platform} is empty")
        for instruction in stage.instructions:
            for name in _sources(instruction):
                source = _last_named(name, stages)
                if source is stage:
                    yield docker_warning(instruction.line, f'stage "{name}" takes files from itself')
                elif source is None and (name.isdecimal() or not _is_image_name(name)):
                    yield docker_warning(instruction.line, f'there is no stage "{name}"')


def _is_image_name(text: str) -> bool:
    try:
        normalize(text)
    except ImageError:
        return False
    return True


def _global_args(
    instructions: Sequence[Instruction], build_args: Mapping[str, str], automatic: Mapping[str, str], escape: str
) -> dict[str, str]:
    values = {name: build_args.get(name, value) for name, value in automatic.items()}
    for instruction in instructions:
        if isinstance(instruction, From):
            break
        if isinstance(instruction, Arg):
            for name, default in instruction.pairs:
                if name in build_args:
                    values[name] = build_args[name]
                elif default is not None:
                    values[name] = _expand(default, values, escape, instruction.line)
    return values


def _stages(
    instructions: Sequence[Instruction], args: Mapping[str, str], escape: str, contexts: Collection[str]
) -> list[Stage]:
    starts = [at for at, instruction in enumerate(instructions) if isinstance(instruction, From)]
    stages: list[Stage] = []
    for start, end in zip(starts, [*starts[1:], len(instructions)], strict=True):
        begin = instructions[start]
        assert isinstance(begin, From)  # starts has only these
        stages.append(
            Stage(
                len(stages),
                None if begin.name in contexts else begin.name,
                begin.line,
                _base(begin, stages, args, escape),
                _complete_platform(_expand(begin.platform, args, escape, begin.line)),
                tuple(instructions[start + 1 : end]),
            )
        )
    return stages


def _complete_platform(text: str) -> str:
    """Expand a lone OS or architecture to ``OS/ARCH``. The defaults are Linux and the host's architecture."""
    text = text.lower()
    if not text or "/" in text:
        return text
    return f"{text}/{Platform.host().architecture}" if text in ("linux", "windows") else f"linux/{text}"


def _base(begin: From, earlier: Sequence[Stage], args: Mapping[str, str], escape: str) -> int | str:
    image = _expand(begin.image, args, escape, begin.line)
    if not image:
        raise PlanError(begin.line, f"FROM {begin.image} is empty: set the variable with ARG or --build-arg")
    named = next((stage for stage in reversed(earlier) if stage.name == image.lower()), None)
    return image if named is None else named.number


def find_stage(reference: str, stage: Stage, stages: Mapping[int, Stage]) -> int | None:
    """Return the index of the earlier stage that ``--from=reference`` refers to, or None if there is no such stage."""
    source = _last_named(reference, list(stages.values()))
    return source.number if source and source.number < stage.number else None


def _last_named(reference: str, stages: Sequence[Stage]) -> Stage | None:
    """Find a stage by its name or number. If several stages have the same name, the last one counts."""
    return next((stage for stage in reversed(stages) if reference.lower() in (stage.name, str(stage.number))), None)


def _target(stages: Sequence[Stage], target: str) -> Stage:
    if not target:
        return stages[-1]
    if named := _last_named(target, stages):
        return named
    names = [stage.name for stage in stages if stage.name]
    close = get_close_matches(target.lower(), names, 1)
    hint = f"; did you mean {close[0]}?" if close else f"; it has {', '.join(names) or 'no named stages'}"
    raise PlanError(0, f'the Dockerfile has no stage "{target}"{hint}')


def _required_stages(stages: Sequence[Stage], target: Stage, escape: str) -> set[int]:
    needed: set[int] = set()
    todo = [target.number]
    by_number = {stage.number: stage for stage in stages}
    while todo:
        number = todo.pop()
        if number not in needed:
            needed.add(number)
            todo += _dependencies(by_number[number], by_number, escape)
    return needed


def _dependencies(stage: Stage, stages: Mapping[int, Stage], escape: str) -> Iterator[int]:
    triggered: list[Instruction] = []
    if isinstance(stage.base, int):
        yield stage.base
        texts = [i.trigger for i in stages[stage.base].instructions if isinstance(i, OnBuild)]
        triggered = read_triggers(texts, stage.line, escape)
    for instruction in (*triggered, *stage.instructions):
        for name in _sources(instruction):
            number = find_stage(name, stage, stages)
            if number is not None:
                yield number
            else:
                _refuse_later_stage(instruction, name, stage, stages)


def _sources(instruction: Instruction) -> Iterator[str]:
    """The stages or images from which an instruction takes files."""
    if isinstance(instruction, Copy) and instruction.from_:
        yield instruction.from_
    if isinstance(instruction, Run):
        yield from instruction.sources


def _refuse_later_stage(instruction: Instruction, source: str, stage: Stage, stages: Mapping[int, Stage]) -> None:
    """Raise PlanError if ``source`` is a stage: a stage cannot copy from itself or a later one.

    A number always refers to a stage, never to an image.
    """
    name = source.lower()
    known = any(name in (other.name, str(other.number)) for other in stages.values())
    if known or name.isdecimal():
        what = "itself" if name in (stage.name, str(stage.number)) else f'stage "{name}"'
        raise PlanError(
            instruction.line, f"--from={name}: stage {stage.title} can only copy from earlier stages, not {what}"
        )


def _expand(text: str, args: Mapping[str, str], escape: str, line: int) -> str:
    try:
        return expand(text, args, escape)
    except WordError as err:
        raise PlanError(line, str(err)) from err
