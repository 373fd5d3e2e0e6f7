"""The container engine: Docker's Engine API on top of a node's runtime. README.md lists the files."""

import os
import zlib
from pathlib import Path

SOCKET = "docker.sock"
"""The file name of the Docker API socket, which is in the same directory as the runtime's socket."""


def arguments(runtime: str, state_dir: Path) -> tuple[str, ...]:
    """Return the Python command-line arguments that start the container engine.

    The arguments must not change between versions, because the runtime stores them with each pod to identify the engine
    that owns the pod.
    """
    return "-m", "cri_runtime.engine", f"--runtime={_resolve_endpoint(runtime)}", f"--state-dir={state_dir.resolve()}"


def own_socket(runtime: str, state_dir: Path) -> Path:
    """Return the path on which the engine listens if it does not inherit a socket from the runtime."""
    return state_dir.resolve() / f"{engine_id(_resolve_endpoint(runtime))}.sock"


def engine_id(resolved_endpoint: str) -> str:
    """Derive an engine's ID from its runtime's socket, so that several engines can share a state directory."""
    return f"{zlib.crc32(os.fsencode(resolved_endpoint)) >> 8:06x}"


def _resolve_endpoint(endpoint: str) -> str:
    return f"unix://{Path(endpoint.removeprefix('unix://')).resolve()}" if endpoint.startswith("unix://") else endpoint
