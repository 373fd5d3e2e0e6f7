"""The container engine: Docker's Engine API on top of a node's runtime. README.md lists the files."""

import os
import zlib
from pathlib import Path

SOCKET = "docker.sock"
"""The name of the engine's socket, beside the runtime's."""


def arguments(runtime: str, state_dir: Path) -> tuple[str, ...]:
    """Python's arguments for an engine, which ``aliases.python_command`` completes.

    The runtime stores them with each pod and recognizes an engine by them, so they have one spelling in all versions.
    """
    return "-m", "cri_runtime.engine", f"--runtime={_resolve_endpoint(runtime)}", f"--state-dir={state_dir.resolve()}"


def own_socket(runtime: str, state_dir: Path) -> Path:
    """Where an engine listens if its runtime holds no socket for it. Its lock is beside that in any case."""
    return state_dir.resolve() / f"{zlib.crc32(os.fsencode(_resolve_endpoint(runtime))) >> 8:06x}.sock"


def _resolve_endpoint(endpoint: str) -> str:
    return f"unix://{Path(endpoint.removeprefix('unix://')).resolve()}" if endpoint.startswith("unix://") else endpoint
