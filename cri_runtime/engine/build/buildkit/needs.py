"""Finds out what a build needs from its client, before it begins. Pure.

BuildKit asks the client for each file, secret and agent when a step needs it. The runtime's builder gets them with the
request, and a client cannot list what it has.
"""

import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from cri_runtime.build.context.remote import is_url
from cri_runtime.build.git import parse_repository
from cri_runtime.build.instructions import read_triggers
from cri_runtime.build.plan import Plan
from cri_runtime.build.state import Action, CopyFiles, RunCommand, StageState, apply, begin
from cri_runtime.images.manifest import ImageConfig

EVERYTHING = "."
_PLAIN_PATH = re.compile(r"(?!.*\*\*)[\w./*?@+=,-]+")
"""A path that means the same as a pattern of the client's filter."""


@dataclass
class Needs:
    """What the steps of a build use."""

    paths: set[str] = field(default_factory=set)
    """Paths and globs in the context, or ``EVERYTHING``."""
    secrets: set[str] = field(default_factory=set)
    agents: set[str] = field(default_factory=set)
    steps: dict[str, int] = field(default_factory=dict)
    """The number of steps that work on files, FROM included, by the title of their stage."""

    def add(self, plan: Plan, bases: Mapping[str, ImageConfig], args: Mapping[str, str], escape: str) -> None:
        """Add the needs of a plan. ``bases`` has the configs of its images, by name. Raises BuildError."""
        ends: dict[int, StageState] = {}
        for stage in plan.stages:
            if isinstance(stage.base, int):
                config, variables = ends[stage.base].config, ends[stage.base].variables
            else:
                config, variables = bases.get(stage.base, ImageConfig()), {}
            state = begin(StageState(config, args, plan.global_args, escape, variables))
            self.steps[stage.title] = 1
            for instruction in (*read_triggers(config.on_build, stage.line, escape), *stage.instructions):
                state, action = apply(state, instruction)
                if action is not None:
                    self.steps[stage.title] += 1
                    self._add_action(action)
            ends[stage.number] = state

    def _add_action(self, action: Action) -> None:
        for source in _context_sources(action):
            path = posixpath.normpath(f"/{source}").lstrip("/")
            self.paths.add(path if _PLAIN_PATH.fullmatch(path) else EVERYTHING)
        mounts = action.mounts if isinstance(action, RunCommand) else ()
        self.secrets.update(mount.id for mount in mounts if mount.kind == "secret")
        self.agents.update(mount.id for mount in mounts if mount.kind == "ssh")


def _context_sources(action: Action) -> Iterator[str]:
    if isinstance(action, CopyFiles) and not action.from_:
        yield from (each for each in action.sources if not (is_url(each) or parse_repository(each)))
    if isinstance(action, RunCommand):
        yield from (mount.source for mount in action.mounts if mount.kind == "bind" and not mount.from_)
