"""Docker's API for one test run, as ``pytest --knarr-docker`` and ``ctl test-cluster --docker-only`` provide it.

This is the side of the process that runs the tests. Every such run imports it, so its imports must stay cheap.
"""

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Self

from knarr.containers.engine_ping import PING
from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.real_programs import supply_missing
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.testkit.environment import (
    USER_STATE_VARIABLE,
    cache_bytes_max,
    docker_variables,
    path_variable,
    user_state_dir,
)
from knarr.ctl.testkit.keeper import SOCKET, WARNINGS, Keeper
from knarr.installation import portable
lazy from knarr.containers.exit_records import read_exits

KILL_TIMEOUT_S = 30.0
CONTAINERS_MAX = 8
"""The number of containers whose logs a report shows."""


class DockerRun:
    """A temporary Docker engine for a test run.

    The engine starts on demand. At the end of the run, it is removed along with its containers, networks and volumes.
    """

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper
        self.directory = keeper.directory
        self.host = f"unix://{keeper.directory / SOCKET}"
        """The value of DOCKER_HOST."""

    @classmethod
    def start(cls) -> Self:
        """Listen for clients, without waiting for anything. Raises CtlError."""
        if not portable.LINUX:
            raise CtlError(portable.needs_linux("Docker's API for a test run"))
        cache_bytes_max()  # an invalid value must fail now, and not in the first test
        run = cls(Keeper.temporary())
        try:
            run._keeper.serve_docker(user_state_dir())
            supply_missing(run.directory / "bin", run.env)
        except OSError as err:
            run.close()
            raise CtlError(f"cannot provide Docker's API in {run.directory}: {err}; check TMPDIR") from err
        return run

    @classmethod
    def inherited(cls) -> Self | None:
        """Return the engine of a parent process, such as pytest-xdist's controller, unless a test has started us."""
        state_dir = os.environ.get(defaults.TEST_ENGINE_VARIABLE)
        if not state_dir or "PYTEST_CURRENT_TEST" in os.environ:
            return None
        run = cls(Keeper(Path(state_dir).parent, 0))
        return run if os.environ.get("DOCKER_HOST") == run.host and run.directory.exists() else None

    def prepare(self) -> None:
        """Start the engine in the background, because a client will probably connect soon."""
        with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:  # the client will report any failure
            connection.connect(str(self.directory / SOCKET))
            connection.sendall(PING)

    def release(self) -> None:
        """Kill the containers, and let the keeper process remove everything else in the background. Raises CtlError.

        If a test has started a cluster, or if the engine or the keeper has failed, this method instead calls
        :meth:`close`, which waits for the removal.
        """
        layout = Layout(self._keeper.state_dir)
        try:
            has_containers = layout.containers.exists() and any(path.is_dir() for path in layout.containers.iterdir())
            is_stopped = not layout.config.exists() and (not has_containers or _kill_containers(layout.engine_socket))
        except OSError:
            is_stopped = False
        if not is_stopped or not self._keeper.begin_removal():
            self.close()

    def close(self) -> None:
        """Remove the engine with its containers, networks and volumes. Raises CtlError if anything remains."""
        self._keeper.remove()

    @property
    def env(self) -> dict[str, str | None]:
        """The environment variables that point clients to this engine. None means that a variable must be unset."""
        variables = docker_variables(self.directory / SOCKET, self.directory)
        variables["KNARR_STATE_DIR"] = variables[defaults.TEST_ENGINE_VARIABLE] = str(self._keeper.state_dir)
        variables[USER_STATE_VARIABLE] = str(user_state_dir())
        variables["PYTEST_CURRENT_TEST"] = None  # if a test has started this run, that was another run's test
        return variables | path_variable(self.directory)

    def warnings(self) -> list[str]:
        """Return what went wrong when the engine started."""
        with suppress(FileNotFoundError):
            return (self.directory / WARNINGS).read_text().splitlines()
        return []

    def exited_containers(self, since_ns: int = 0) -> str:
        """Return the last log lines of the containers that have exited since a time, or that have not been removed."""
        containers = Layout(self._keeper.state_dir).containers
        records = read_exits(self._keeper.state_dir)
        records = [record for record in records if record.finished_ns >= since_ns or (containers / record.id).exists()]
        # Cleanup stops containers with a signal, so those that failed by themselves are the most interesting.
        records.sort(key=lambda record: 0 < record.exit_code < 128)
        sections = [
            f"Container {record.name} ({record.image}) exited with code {record.exit_code}:\n"
            + (record.log.rstrip() or "(no output)")
            for record in reversed(records[-CONTAINERS_MAX:])
        ]
        if len(records) > CONTAINERS_MAX:
            sections.append(f"{len(records) - CONTAINERS_MAX} more have exited.")
        return "\n\n".join(sections)


def _kill_containers(engine: Path) -> bool:
    """Ask an engine to kill all of its containers, and return whether that succeeded. Raises OSError."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(KILL_TIMEOUT_S)
        connection.connect(str(engine))
        connection.sendall(b"POST /knarr/shutdown?t=0 HTTP/1.0\r\n\r\n")
        return connection.recv(1024).split()[1:2] == [b"200"]
