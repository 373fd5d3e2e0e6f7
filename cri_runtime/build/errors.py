"""The errors of a build. An error has the line of the Dockerfile that caused it, if there is one.

::

    ImageError (cri_runtime.images.errors)
    └── ImageInputError
        └── BuildError            has .line; its text begins "Dockerfile:3: "
            ├── DockerfileError   the Dockerfile is invalid
            ├── PlanError         a stage or target does not exist, or a stage depends on itself or a later one
            └── StepFailed        an instruction failed
"""

from knarr.cri_runtime.images.errors import ImageInputError


class BuildError(ImageInputError):
    """A build failed. ``line`` is the 1-based Dockerfile line, or 0 if no particular line is at fault."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(f"Dockerfile:{line}: {message}" if line else message)
        self.line = line
        self.message = message


class DockerfileError(BuildError):
    """The Dockerfile is invalid."""


class PlanError(BuildError):
    """The stages cannot be ordered."""


class StepFailed(BuildError):
    """An instruction failed."""


def docker_warning(line: int, reason: str) -> str:
    """Format the warning for an input that this builder accepts and BuildKit refuses."""
    return str(BuildError(line, f"this build will fail with Docker, because {reason}"))
