"""The model of a container: its settings and its attempts to run, of which the newest is its current state. Pure."""

from dataclasses import dataclass, field
from typing import Any

from ctl.container.errors import DaemonError
from ctl.container.restarts import End, Marks
from ctl.container.spec import Spec

START_ERROR = "StartError"


@dataclass(frozen=True)
class Attempt:
    """A pod sandbox and its CRI container, which is missing when something went wrong between the two."""

    sandbox: Any
    container: Any = None

    @property
    def number(self) -> int:
        """The attempt's number, from 0."""
        return int(self.sandbox.metadata.attempt)


@dataclass(frozen=True)
class Container:
    """A container as docker's users know it."""

    spec: Spec
    attempts: tuple[Attempt, ...]  # newest first
    marks: Marks = field(default_factory=Marks)

    @property
    def now(self) -> Attempt:
        """The newest attempt."""
        return self.attempts[0]

    @property
    def sandbox_id(self) -> str:
        """The newest attempt's pod sandbox."""
        return str(self.now.sandbox.id)

    @property
    def cri_id(self) -> str:
        """The newest attempt's CRI container; empty when it was never made."""
        return str(self.now.container.id) if self.now.container else ""

    @property
    def is_running(self) -> bool:
        """Whether it runs, by the runtime's list."""
        from protos.cri import runtime_pb2 as pb

        return bool(self.now.container) and self.now.container.state == pb.CONTAINER_RUNNING

    @property
    def is_ready(self) -> bool:
        """Whether its pod still has its network."""
        from protos.cri import runtime_pb2 as pb

        return bool(self.now.sandbox.state == pb.SANDBOX_READY)

    @property
    def is_exited(self) -> bool:
        """Whether it ran, or could not be started."""
        from protos.cri import runtime_pb2 as pb

        return bool(self.now.container) and self.now.container.state == pb.CONTAINER_EXITED


def end_of(status: Any) -> End:
    """How a container ended, from CRI's ContainerStatus."""
    code = code_of_failed_start(status.message) if status.reason == START_ERROR else int(status.exit_code)
    return End(status.started_at, status.finished_at, code)


def choose(containers: list[Container], name: str) -> Container:
    """Pure: the container that ``name`` means: a name, an id, or the beginning of one. Raises DaemonError."""
    plain = name.removeprefix("/")
    exact = [c for c in containers if plain in (c.spec.name, c.spec.id)]
    matches = exact or [c for c in containers if plain and c.spec.id.startswith(plain)]
    if not matches:
        raise DaemonError(f"No such container: {name}")
    if len(matches) > 1:
        raise DaemonError(f"Multiple IDs found with provided prefix: {name}")
    return matches[0]


def code_of_failed_start(text: str) -> int:
    """Pure: docker's exit code for a program that could not be started: not found, cannot be invoked, else ours."""
    if "working directory" in text:
        return 126
    if any(words in text for words in ("No such file or directory", "not found", "no such program")):
        return 127
    if any(word in text for word in ("Permission denied", "Exec format error", "Is a directory")):
        return 126
    return 125
