"""The container engine: Docker's Engine API on top of a node's runtime. README.md lists the files."""

from pathlib import Path

SOCKET = "docker.sock"
"""The name of the engine's socket, beside the runtime's."""
LISTEN_FDS = "KNARR_LISTEN_FDS"
"""The environment variable with the descriptors of the sockets that the runtime holds for the engine."""


def arguments(runtime: str, state_dir: Path, socket: Path) -> tuple[str, ...]:
    """Python's arguments that start an engine. The runtime recognizes an engine by them, so they have one spelling."""
    return (
        "-m",
        __name__,
        f"--runtime={runtime}",
        f"--state-dir={state_dir.absolute()}",
        f"--socket={socket.absolute()}",
    )
