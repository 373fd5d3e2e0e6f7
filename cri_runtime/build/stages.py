"""Build the stages of a plan, in parallel where they are independent.

:mod:`.state` defines what an instruction means, and :mod:`.actions` executes its action.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from knarr.concurrency.tasks import gather
from knarr.cri_runtime.build import history, plan, portability
from knarr.cri_runtime.build.actions import ActionExecutor
from knarr.cri_runtime.build.cache import BuildCache, Record
from knarr.cri_runtime.build.errors import BuildError, PlanError, StepFailed
from knarr.cri_runtime.build.instructions import Instruction, read_triggers
from knarr.cri_runtime.build.request import BuildRequest, BuildServices, Report
from knarr.cri_runtime.build.state import StageState, apply, begin
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import EPOCH, Descriptor, HistoryEntry, ImageConfig, Platform, chain_ids
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import Hold
from knarr.formats.rfc3339 import format_time
from knarr.trees.tree import Tree

_EPOCH_ARG = "SOURCE_DATE_EPOCH"
_EPOCH_DIGITS_MAX = 11  # the year 5138; Python's dates end in 9999


@dataclass(frozen=True)
class _Step:
    """An instruction that is being executed."""

    text: str
    place: str
    number: str
    """The progress label, such as ``2/7``. Steps are numbered in the order in which they start."""
    report: Report

    def report_status(self, status: str, text: str, **more: object) -> None:
        """Report a status of this step."""
        self.report(self.number, status, text, **more)


@dataclass
class _StageResult:
    """The current state of a stage, and its layers so far."""

    state: StageState
    layers: list[Descriptor]
    """The stage's layers, from bottom to top."""
    has_substitute_base: bool = False
    """Whether the base image is for a different platform, because no image was found for the requested platform."""

    @property
    def chain(self) -> list[Digest]:
        return chain_ids(self.state.config.diff_ids)


class Stages:
    """Builds the stages of one build."""

    def __init__(
        self,
        tools: BuildServices,
        request: BuildRequest,
        build_plan: plan.Plan,
        context: Tree,
        hold: Hold,
        report: Report,
        platform: Platform,
        escape: str,
    ) -> None:
        self._tools = tools
        self._store = tools.store
        self._request = request
        self._plan = build_plan
        self._context = context
        self._hold = hold
        self._report = report
        self._platform = platform
        self._escape = escape
        self._built: dict[int, asyncio.Future[_StageResult]] = {}
        self._steps_started = 0
        self._steps = sum(1 + len(stage.instructions) for stage in build_plan.stages)
        epoch = request.build_args.get(_EPOCH_ARG, build_plan.global_args.get(_EPOCH_ARG, ""))
        if epoch.lower() in ("context", *build_plan.stage_names):
            self._unset_epoch(epoch)
            epoch = ""
        self._now = _timestamp(epoch or None)
        self._epoch = int(epoch) if epoch else None

    def _unset_epoch(self, source: str) -> None:
        """Remove a SOURCE_DATE_EPOCH that refers to a source of files instead of a number, and warn the user.

        BuildKit also hides the argument from the steps if that source has no timestamp.
        """
        self._request = replace(self._request, build_args=_without_epoch(self._request.build_args))
        self._plan = replace(self._plan, global_args=_without_epoch(self._plan.global_args))
        self._report("", "warning", f"{_EPOCH_ARG}={source} has no effect: set it to a number of seconds since 1970")

    async def finish(self) -> tuple[ImageConfig, list[Descriptor]]:
        """Build all stages. Return the config and the layers of the target's image."""
        if self._plan.unused_args:
            self._report("", "warning", f"no ARG takes the build arguments {', '.join(self._plan.unused_args)}")
        for warning in self._plan.warnings:
            self._report("", "warning", warning)
        loop = asyncio.get_running_loop()
        self._built = {stage.number: loop.create_future() for stage in self._plan.stages}
        await gather([self._finish(stage) for stage in self._plan.stages])
        last = self._built[self._plan.stages[-1].number].result()
        config = last.state.config
        config = replace(config, labels={**config.labels, **self._request.labels})
        if self._request.platform and not last.has_substitute_base:
            config = self._label_platform(config)
        return self._set_created_time(config), last.layers

    def _label_platform(self, config: ImageConfig) -> ImageConfig:
        """Set the requested platform in the image config, regardless of the base image's platform, as BuildKit does."""
        requested = self._platform
        is_same = (config.os, config.architecture) == (requested.os, requested.architecture)
        variant = requested.variant or (config.variant if is_same else "")
        return replace(config, os=requested.os, architecture=requested.architecture, variant=variant)

    async def _finish(self, stage: plan.Stage) -> None:
        """Build a stage, and unblock the stages that wait for it. The first failure aborts the build."""
        self._built[stage.number].set_result(await self._stage(stage))

    def _set_created_time(self, config: ImageConfig) -> ImageConfig:
        """Set the creation time of the image, and of the history entries that this build has added."""
        created = self._first_built(config) if self._epoch is None else self._now
        entries = tuple(
            replace(entry, created=created) if entry.created == EPOCH else entry for entry in config.history
        )
        return replace(config, created=created, history=entries)

    def _first_built(self, config: ImageConfig) -> str:
        """Return the time at which this image was first built, so that a rebuild produces an identical image."""
        key = BuildCache.key("image", Digest.of(config.to_bytes()))
        record = self._tools.cache.get(key) if self._request.use_cache else None
        if record is None:
            self._tools.cache.put(key, record := Record(self._now))
        else:
            self._tools.cache.touch(key)
        return record.created

    async def _stage(self, stage: plan.Stage) -> _StageResult:
        built = await self._begin(stage)
        instructions = [*self._triggers(stage, built.state.config), *stage.instructions]
        built.state = begin(built.state)

        async def source(name: str, line: int) -> Sequence[Digest]:
            return await self._source(stage, name, line)

        request = self._request
        if stage.name in request.no_cache_stages:
            request = replace(request, use_cache=False)
        executor = ActionExecutor(self._tools, request, self._context, self._now, self._epoch, source)
        for position, instruction in enumerate(instructions):
            names = (*self._request.tags[:1], self._request.target, stage.title, str(position))
            place = " ".join(names if self._platform == Platform.host() else (*names, str(self._platform)))
            step = self._announce(stage, instruction.line, instruction.text, place)
            start = time.monotonic()
            await self._instruction(built, instruction, executor, step)
            step.report_status("ended", f"{time.monotonic() - start:.1f}")
        return built

    async def _source(self, stage: plan.Stage, name: str, line: int) -> Sequence[Digest]:
        """The chain ids of the stage or image that ``--from=name`` refers to in ``stage``."""
        stages = {other.number: other for other in self._plan.stages}
        number = plan.find_stage(name, stage, stages)
        if number is not None:
            return (await self._built[number]).chain
        if name == plan.SCRATCH:
            return []
        image = await self._image(name, line)
        return [layer.chain_id for layer in image.layers]

    async def _begin(self, stage: plan.Stage) -> _StageResult:
        self._announce(
            stage, stage.line, f"FROM {self._title(stage.base)}" + (f" AS {stage.name}" if stage.name else "")
        )
        if isinstance(stage.base, int):
            base = await self._built[stage.base]
            state = replace(base.state, has_own_cmd=False)
            return _StageResult(state, [*base.layers], base.has_substitute_base)
        if stage.base == plan.SCRATCH:
            config = ImageConfig(**vars(self._platform), working_dir="/")
            return _StageResult(self._state(config), [])
        image = await self._image(stage.base, stage.line, stage.platform)
        is_foreign = bool(image.config.architecture) and not image.config.platform.fits(self._platform)
        is_substitute = is_foreign and not stage.platform
        return _StageResult(self._state(image.config), [layer.descriptor for layer in image.layers], is_substitute)

    def _title(self, base: int | str) -> str:
        if isinstance(base, str):
            return base
        return next(stage.title for stage in self._plan.stages if stage.number == base)

    def _state(self, config: ImageConfig) -> StageState:
        """The initial state of a stage that is based on an image."""
        return StageState(config, self._request.build_args, self._plan.global_args, self._escape)

    async def _image(self, reference: str, line: int, platform: str = "") -> Image:
        resolved = self._request.contexts.get(reference.lower().removesuffix(":latest"), reference)
        is_id = resolved != reference and resolved.startswith(
            "sha256:"
        )  # a named context from files, not in any registry
        try:
            requested = Platform.parse(platform) if platform else self._platform
            image = await self._tools.base(resolved, requested, self._request.pull and not is_id)
        except ImageError as err:
            raise BuildError(line, f"{reference}: {err}") from err
        if image.config.architecture and not image.config.platform.fits(requested) and not is_id:
            text = f"the local image {reference} is for {image.config.platform}, and no registry has it for {requested}"
            self._report("", "warning", text)
        await self._hold(d for layer in image.layers for d in (layer.descriptor.digest, layer.chain_id))
        await self._store.lower_dirs(image.id)
        return image

    def _triggers(self, stage: plan.Stage, config: ImageConfig) -> Sequence[Instruction]:
        """The instructions in the base image's ONBUILD triggers."""
        triggered = read_triggers(config.on_build, stage.line, self._escape)
        self._steps += len(triggered)
        return triggered

    def _announce(self, stage: plan.Stage, line: int, text: str, place: str = "") -> _Step:
        self._steps_started += 1
        step = _Step(text, place, f"{self._steps_started}/{self._steps}", self._report)
        step.report_status("running", text, stage=stage.title, line=line)
        return step

    async def _instruction(
        self, built: _StageResult, instruction: Instruction, executor: ActionExecutor, step: _Step
    ) -> None:
        before = built.state
        built.state, action = apply(before, instruction)
        for warning in portability.check_step(before, instruction, action):
            step.report_status("warning", warning)
        record = Record(EPOCH)
        if action is not None:
            try:
                record = await executor.perform(step, action, built.state.config.diff_ids)
                await self._push_layer(built, record)
            except StepFailed:
                raise
            except (ImageError, OSError) as err:
                if isinstance(err, BuildError) and err.line:
                    raise
                raise StepFailed(instruction.line, f"{instruction.text}: {err}") from err
        empty = record.layer is None
        if text := history.describe(instruction, before, built.state.config, action):
            entry = HistoryEntry(EPOCH if empty else record.created, text, history.COMMENT, empty_layer=empty)
            built.state = built.state.change(history=(*built.state.config.history, entry))

    async def _push_layer(self, built: _StageResult, record: Record) -> None:
        if record.layer is None or record.diff_id is None:
            return
        diff_ids = (*built.state.config.diff_ids, record.diff_id)
        # The record's chain id may be that of another stage, since a layer of COPY --link can be used on any.
        await self._hold([record.layer.digest, chain_ids(diff_ids)[-1]])
        built.layers.append(record.layer)
        built.state = built.state.change(diff_ids=diff_ids)
        await self._store.snapshots.ensure(record.layer.digest, record.diff_id, built.chain)


def _without_epoch(arguments: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in arguments.items() if name != _EPOCH_ARG}


def _timestamp(epoch: str | None) -> str:
    if epoch is not None and not (epoch.isdecimal() and len(epoch) <= _EPOCH_DIGITS_MAX):
        raise PlanError(0, f'{_EPOCH_ARG} must be a number of seconds since 1970, not "{epoch}"')
    return format_time(int(time.time() if epoch is None else epoch))
