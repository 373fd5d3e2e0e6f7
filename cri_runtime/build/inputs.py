"""Determines which client inputs a build needs before it starts.

BuildKit requests each file, secret and agent from the client when a step needs it. The runtime's builder receives them
with the request instead, and a client cannot list what it provides.

This module is pure (it does no I/O).
"""

import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from knarr.cri_runtime.build.context.remote import is_url
from knarr.cri_runtime.build.git import parse_repository
from knarr.cri_runtime.build.instructions import read_triggers
from knarr.cri_runtime.build.plan import Plan
from knarr.cri_runtime.build.state import Action, CopyFiles, RunCommand, StageState, apply, begin
from knarr.cri_runtime.images.oci.manifest import ImageConfig

EVERYTHING = "."
_PLAIN_PATH = re.compile(r"(?:[\w./*?@+=,-]|\b \b|\[[!^]?\w+\])+")
"""Matches paths that can be sent unchanged to a BuildKit client as patterns that select files."""


@dataclass
class BuildInputs:
    """The client inputs that the steps of a build use."""

    paths: set[str] = field(default_factory=set)
    """The paths and globs that the build reads from the context. ``.`` means the whole context."""
    secrets: set[str] = field(default_factory=set)
    agents: set[str] = field(default_factory=set)
    steps: dict[str, int] = field(default_factory=dict)
    """The number of steps to display for each stage, by stage name. Metadata-only instructions are not counted."""

    def add(self, plan: Plan, bases: Mapping[str, ImageConfig], args: Mapping[str, str], escape: str) -> None:
        """Record the files, secrets and SSH agents that a build plan uses. Raises BuildError.

        ``bases`` maps the names of base images to their configs.
        """
        final_states: dict[int, StageState] = {}
        for stage in plan.stages:
            if isinstance(stage.base, int):
                config = final_states[stage.base].config
                variables = final_states[stage.base].variables
            else:
                config = bases.get(stage.base, ImageConfig())
                variables = {}
            state = begin(StageState(config, args, plan.global_args, escape, variables))
            self.steps[stage.title] = 1
            for instruction in (*read_triggers(config.on_build, stage.line, escape), *stage.instructions):
                state, action = apply(state, instruction)
                if action is not None:
                    self.steps[stage.title] += 1
                    self._add_action(action)
            final_states[stage.number] = state

    def _add_action(self, action: Action) -> None:
        for source in _context_sources(action):
            path = posixpath.normpath(f"/{source}").lstrip("/")
            is_recursive = "**" in path and isinstance(action, CopyFiles) and action.parents
            self.paths.add(path if _PLAIN_PATH.fullmatch(path) and not is_recursive else EVERYTHING)
        mounts = action.mounts if isinstance(action, RunCommand) else ()
        self.secrets.update(mount.id for mount in mounts if mount.kind == "secret")
        self.agents.update(mount.id for mount in mounts if mount.kind == "ssh")


def _context_sources(action: Action) -> Iterator[str]:
    if isinstance(action, CopyFiles) and not action.from_:
        yield from (source for source in action.sources if not (is_url(source) or parse_repository(source)))
    if isinstance(action, RunCommand):
        yield from (mount.source for mount in action.mounts if mount.kind == "bind" and not mount.from_)
