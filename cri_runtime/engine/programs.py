"""Resolves a container's command to an executable before the container starts."""

from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.pod.users import open_in_layers
from knarr.linux.paths import Held

SYSTEM_PATH = ("/usr/sbin", "/usr/bin", "/sbin", "/bin")


async def find_program(runtime: Runtime, container: Container, command: str) -> str:
    """Find a command in a container's files, and return its file name after resolving symlinks.

    Return an empty string if the command is not found. Raises CallFailed, OSError.
    """
    layout = await runtime.layout(container.cri_id)
    layers = [Path(layer) for layer in (layout.upper_dir, *layout.lower_dirs)]
    variables = dict(entry.partition("=")[::2] for entry in container.config["Env"] or ())
    directories = (*variables.get("PATH", "").split(":"), *SYSTEM_PATH)
    paths = [command] if "/" in command else [f"{directory}/{command}" for directory in directories]
    return await in_thread(_first_file, layers, paths)


def _first_file(layers: list[Path], paths: list[str]) -> str:
    for path in paths:
        fd = open_in_layers(layers, path.lstrip("/"))
        if fd >= 0:
            with Held(fd):
                return Path(f"/proc/self/fd/{fd}").readlink().name
    return ""
