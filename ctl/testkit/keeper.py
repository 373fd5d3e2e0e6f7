"""Starts and controls the keeper, a background process that cleans up a test cluster.

This module uses files to tell the keeper whether to keep or remove the cluster. ``keeper_process.py`` describes the
keeper and those files.
"""

import fcntl
import json
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Self

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.own_disk import check_own_disk, is_on_overlayfs
from knarr.ctl.testkit.remedies import ctl_command, shell_command
from knarr.installation import installed
from knarr.linux.compat import spawn_session
from knarr.storage.temporary import plain_temp_dir

if TYPE_CHECKING:
    from knarr.ctl.testkit.options import Options

PREFIX = "knarr-test-"
READY = "ready"
STOP = "stop"
KEEP = "keep"
STATE = "state"
"""The name of the cluster's state directory inside the test cluster's temporary directory."""
WARNINGS = "warnings"
"""The name of the file that lists the warnings from a successful start, one per line."""
SOCKET = "docker.sock"
"""The name of the socket of a run that has only Docker's API."""
CHECKED = "checked"
"""The name of the marker file that is created once the test cluster's options have been validated."""
POLL_S = 0.05


class Keeper:
    """A handle to the background process that starts and removes a test cluster. Several processes may share one."""

    def __init__(self, directory: Path, owner: int) -> None:
        """Create a handle. The cluster will be removed when the process with the pid ``owner`` exits."""
        self.directory = directory
        self.log = directory / "keeper.log"
        self.state_dir = directory / STATE
        self._owner = owner
        self._pid = 0  # unless this process has started the keeper

    @classmethod
    def temporary(cls, key: str = "", owner: int = 0) -> Self:
        """Create a handle for a temporary directory named after ``key``, or for a random one if ``key`` is empty."""
        name = PREFIX + (key or os.urandom(6).hex())
        parents = [Path(plain_temp_dir()), *(Path(path) for path in ("/tmp", "/var/tmp") if os.access(path, os.W_OK))]
        suitable = (path for path in parents if not is_on_overlayfs(path))
        return cls(next(suitable, parents[0]) / name, owner or os.getpid())

    def start(self, options: Options, images: Path) -> None:
        """Start the cluster if needed, with the images from the state directory ``images``, and wait.

        Raises CtlError.
        """
        if options.containers:
            check_own_disk(self.directory, "TMPDIR")
        self._run({"options": asdict(options), "images": str(images)})

    def adopt(self, state_dir: Path, machines: int) -> None:
        """Arrange for a ``Cluster`` that the caller starts to be removed when the caller exits. Raises CtlError."""
        self.state_dir = state_dir
        self._run({"adopted": str(state_dir), "machines": machines})

    def serve_docker(self, images: Path) -> None:
        """Listen on ``SOCKET``, and start a keeper that serves Docker's API there. This does not wait for the keeper.

        The engine gets the images from the state directory ``images``. Raises OSError.
        """
        self._create_directory()
        with socket.socket(socket.AF_UNIX) as listener, (self.directory / "status").open("ab") as status:
            listener.bind(str(self.directory / SOCKET))
            (self.directory / SOCKET).chmod(0o600)  # no client can connect before listen()
            listener.listen(socket.SOMAXCONN)
            self._spawn(status.fileno(), {"owner": self._owner, "docker_images": str(images)}, listener.fileno())

    def _create_directory(self) -> None:
        """Create the directory, or take over one that the same user has created. Raises CtlError, OSError."""
        # Members of the docker group must be able to reach the socket of an engine that runs as root.
        mode = 0o700 if rootless_user() else 0o711
        self.directory.mkdir(mode=mode, exist_ok=True)
        if self.directory.is_symlink() or self.directory.stat().st_uid != os.geteuid():
            raise CtlError(f"{self.directory} is a link or belongs to another account: set TMPDIR to another directory")
        self.directory.chmod(mode)

    def _run(self, arguments: Mapping[str, object]) -> None:
        self._create_directory()
        status_file = self.directory / "status"
        with status_file.open("ab") as status:
            fcntl.flock(status, fcntl.LOCK_EX)
            if not self.log.exists():
                self._spawn(status.fileno(), {"owner": self._owner, **arguments})
        with status_file.open() as result:
            fcntl.flock(result, fcntl.LOCK_SH)
            text = result.read() or self.log.read_text()
        if text != READY:
            raise CtlError(f"the test cluster did not start: {text}")

    def _spawn(self, status: int, arguments: Mapping[str, object], stdin: int | None = None) -> None:
        """Start the background process, passing it the locked status and log files as stdout and stderr."""
        module = "knarr.ctl.testkit.keeper_process"
        argv = [installed.python, "-P", "-m", module, str(self.directory), json.dumps(arguments)]
        with self.log.open("ab") as log:
            fcntl.flock(log, fcntl.LOCK_EX)
            no_input = (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)
            streams = [
                no_input if stdin is None else (os.POSIX_SPAWN_DUP2, stdin, 0),
                (os.POSIX_SPAWN_DUP2, status, 1),
                (os.POSIX_SPAWN_DUP2, log.fileno(), 2),
            ]
            self._pid = spawn_session(argv, os.environ, streams)

    def keep(self) -> str:
        """Keep the cluster running after the owning process exits. Return the shell command that removes it."""
        (self.directory / KEEP).write_bytes(bytes(self.state_dir))  # an adopted cluster is in another directory
        return ctl_command("test-cluster", "--remove", self.directory)

    @property
    def is_kept(self) -> bool:
        """Whether any process has called :meth:`keep`."""
        return (self.directory / KEEP).exists()

    def begin_removal(self) -> bool:
        """Ask the keeper to remove the cluster, without waiting. Return False if the keeper is no longer running."""
        try:
            with self.log.open() as log:
                fcntl.flock(log, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            with suppress(OSError):  # if this fails, the keeper still cleans up when the test process exits
                (self.directory / STOP).touch()
            return True
        except FileNotFoundError:
            pass
        return False

    def remove(self) -> None:
        """Remove the cluster if it was started, and wait until it is gone. Raises CtlError if anything remains."""
        try:
            log = self.log.open()
        except FileNotFoundError:
            return
        with log:
            with suppress(FileNotFoundError):  # it is exiting already
                (self.directory / STOP).touch()
            fcntl.flock(log, fcntl.LOCK_SH)
            if self._pid:
                with suppress(ChildProcessError):
                    os.waitpid(self._pid, 0)
                self._pid = 0
            problem = log.read().strip()
        if self.directory.exists():
            message = f"the test cluster was not removed completely. To finish, run: {self._cleanup_command()}"
            raise CtlError(f"{message}\n{problem}".rstrip())

    def _cleanup_command(self) -> str:
        """Return a shell command that removes the cluster, for when the cleanup process failed or was killed."""
        recorded = (self.directory / KEEP).read_bytes() if self.is_kept else b""
        state_dir = Path(os.fsdecode(recorded) or self.state_dir)
        remove_files = shell_command("rm", "-rf", self.directory)
        if state_dir.parent == self.directory and not Layout(state_dir).lock.exists():  # it never ran containers
            pids = _processes_logging_to(Layout(state_dir).logs)
            return f"{shell_command('kill', '-KILL', *pids)}; {remove_files}" if pids else remove_files
        return f"{ctl_command('--state-dir', state_dir, 'down', '--purge')} && {remove_files}"


def _processes_logging_to(logs: Path) -> list[str]:
    """Return the pids of a cluster's components, whose standard output is a file in ``logs``. This needs Linux."""
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has exited, or belongs to another user
            if (process / "fd/1").readlink().parent == logs.resolve():
                pids.append(process.name)
    return pids
