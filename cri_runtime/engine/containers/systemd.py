"""Report a clear error when a container tries to boot systemd without cgroups.

systemd itself would exit immediately with status 255, and would print no message unless it has a terminal.
"""

from pathlib import PurePosixPath

from knarr.cri_runtime.cgroups.detect import detect
from knarr.cri_runtime.engine.errors import EngineError
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.programs import find_program
from knarr.cri_runtime.engine.runtime import Runtime

NAMES = ("init", "systemd")


async def check_cgroups(runtime: Runtime, container: Container) -> None:
    """Raise EngineError if the container boots systemd, and the engine has no cgroups."""
    command = container.command[0]
    is_process_1 = not (container.host["Init"] or container.host["PidMode"])
    if not is_process_1 or PurePosixPath(command).name not in NAMES:
        return
    if detect().version == "none" and await find_program(runtime, container, command) == "systemd":
        raise EngineError(
            f"{command} is systemd, which must create cgroups, but this engine has none: without root, the host needs "
            "cgroup v2, and your login needs systemd's user service. Check both with 'ctl doctor', or run knarr as root"
        )
