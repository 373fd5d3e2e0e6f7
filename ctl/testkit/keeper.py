"""The process that owns a test cluster: ``python -m knarr.ctl.testkit.keeper DIRECTORY ARGUMENTS``.

It starts the cluster, adopts a ``Cluster`` that its owner starts, or serves only Docker's API on the socket that is its
standard input. It removes the cluster and DIRECTORY when the file ``STOP`` appears there, after SIGTERM, or when the
owner has exited and there is no file ``KEEP``. It runs in a session of its own, so neither Ctrl-C nor the owner's death
interrupts the cleanup. :class:`Keeper` is the owner's side.

Its standard output and error are files that were locked for it, so other processes can wait by taking the locks:

| file | content | unlocked when |
| --- | --- | --- |
| standard output | ``READY``, or why the start failed | the start is over |
| standard error | why the cleanup failed | this process exits |

Many imports are inside functions, because a run that never uses its Docker engine must cost almost nothing.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.directory import create_state_dir
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.own_disk import check_own_disk, is_on_overlayfs
from knarr.ctl.testkit.remedies import ctl_command, shell_command
from knarr.installation import installed, portable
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
        mode = 0o700 if rootless_user() else 0o711  # the docker group must reach the socket of root's engine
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
        argv = [installed.python, "-P", "-m", "knarr.ctl.testkit.keeper", str(self.directory), json.dumps(arguments)]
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
            with suppress(OSError):  # without this file, the keeper begins when its owner has exited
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


def main(directory: Path, arguments: Mapping[str, Any]) -> None:
    """Start or adopt a test cluster, and remove it on request or when the owning process exits."""
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))

    def is_stopped() -> bool:
        return bool(signals) or (directory / STOP).exists()

    os.chdir("/")
    status = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # a child must not inherit the lock
    with ExitStack() as stack:
        try:
            if "adopted" in arguments:
                stack.callback(_remove_adopted, Path(arguments["adopted"]), arguments["machines"])
            elif "docker_images" in arguments:
                _serve_docker(stack, directory, Path(arguments["docker_images"]))
            else:
                from knarr.ctl.testkit.options import Options

                _start(stack, directory, Options(**arguments["options"]), Path(arguments["images"]), is_stopped)
            status.write(READY)
        except (CtlError, OSError) as err:
            status.write(str(err))
        status.close()
        while (not portable.has_exited(arguments["owner"]) or (directory / KEEP).exists()) and not is_stopped():
            time.sleep(POLL_S)
    shutil.rmtree(directory)


def _avoid_overlayfs(stack: ExitStack, state_dir: Path) -> None:
    """If the state directory would be on overlayfs and this process may mount, keep it in memory instead."""
    if not is_on_overlayfs(state_dir):
        return
    from knarr.linux.mount import mount
    from knarr.linux.unmounting import unmount

    create_state_dir(state_dir)
    with suppress(PermissionError):  # containers then use ptrace, which needs no mounts
        mount("knarr-test", str(state_dir), "tmpfs", 0, f"mode={state_dir.stat().st_mode & 0o777:o}")
        stack.callback(unmount, state_dir)


def _serve_docker(stack: ExitStack, directory: Path, images: Path) -> None:
    """Serve Docker's API on standard input, until ``stack`` is closed."""
    from knarr.ctl.testkit.on_demand import OnDemandEngine

    def warn(text: str) -> None:
        with (directory / WARNINGS).open("a") as file:
            print(text, file=file)

    _avoid_overlayfs(stack, directory / STATE)
    stack.callback(OnDemandEngine(socket.socket(fileno=0), Layout(directory / STATE), images, warn).close)


def _start(stack: ExitStack, directory: Path, options: Options, images: Path, is_stopped: Callable[[], bool]) -> None:
    """Start a cluster, which is removed when ``stack`` is closed. Raises CtlError, OSError."""
    from knarr.ctl.testkit.control_plane import control_plane
    from knarr.ctl.testkit.rest import RestClient
    from knarr.ctl.testkit.snapshots.metadata import read_metadata
    from knarr.ctl.testkit.snapshots.readiness import wait_for
    from knarr.ctl.testkit.snapshots.verify import verify_snapshot

    layout = Layout(directory / STATE)
    warnings: list[str] = []
    options = _check_node_specs(options)
    if options.snapshot:
        verify_snapshot(Path(options.snapshot), read_metadata(Path(options.snapshot)), images)
    (directory / CHECKED).touch()
    if options.containers:
        _avoid_overlayfs(stack, layout.state_dir)
        stack.enter_context(_with_containers(layout, options, images, warnings.append))
    else:
        stack.enter_context(control_plane(layout, options, is_stopped, warnings.append))
    if options.snapshot:
        wait_for(RestClient(layout), read_metadata(Path(options.snapshot)).ready, is_stopped)
    (directory / WARNINGS).write_text("\n".join(warnings))


def _remove_adopted(state_dir: Path, machines: int) -> None:
    if not state_dir.exists():  # its owner has closed it
        return
    from knarr.ctl.lab.cluster import Cluster

    Cluster(state_dir=state_dir, machines=machines).close()
    shutil.rmtree(state_dir, ignore_errors=True)


def _check_node_specs(options: Options) -> Options:
    """Validate and normalize the node specs. This runs here because the test process must not import ``control``."""
    from knarr.ctl.local.state.node_specs import check_numbers, normalize, spec_of

    try:
        specs = [normalize(text) for text in options.node_specs]
        check_numbers(specs, options.nodes)
        for spec in (spec_of(specs, number) for number in range(1, options.nodes + 1)):
            if spec.name or spec.mounts or spec.ports or spec.pods_max:
                raise ValueError("a test cluster takes only cpu, memory, label and taint")
    except ValueError as err:
        raise CtlError(f"invalid node spec: {err}") from err
    return replace(options, node_specs=specs)


@contextmanager
def _with_containers(layout: Layout, options: Options, images: Path, warn: Callable[[str], None]) -> Iterator[None]:
    from knarr.ctl.lab.cluster import Cluster
    from knarr.ctl.local.state.nodes import nodes
    from knarr.ctl.local.state.resolution import node_name_of
    from knarr.ctl.local.state.settings import Settings
    from knarr.ctl.local.state.settings_file import read_settings
    from knarr.ctl.testkit.images import USER_IMAGES, add_snapshot_images, add_user_images
    from knarr.ctl.testkit.snapshots.metadata import read_metadata
    from knarr.linux.privileges import NO_CONTAINERS

    create_state_dir(layout.state_dir)
    layout.lock.touch()  # marks the directory as knarr's
    layout.logs.mkdir(mode=0o700)
    cluster = Cluster(
        options.nodes,
        rest=True,
        state_dir=layout.state_dir,
        restart=True,
        node_specs=options.node_specs,
        kubernetes=options.kubernetes_dir,
    )
    settings = Settings(node_name_of(os.uname().nodename), "", nodes=options.nodes)
    try:
        if options.snapshot:
            for warning in _restore(layout, options):
                warn(warning)
            settings = read_settings(layout)
        targets = [node.files(layout).state_dir for node in nodes(settings)]
        layout.state_dir.with_name(USER_IMAGES).write_text(json.dumps(add_user_images(images, targets, warn)))
        if options.snapshot:
            directory = Path(options.snapshot)
            add_snapshot_images(directory, read_metadata(directory).user_images, targets, warn)
    except BaseException:
        if layout.settings.exists():  # without root, only 'ctl down' can remove the files of containers' users
            cluster.close()
        raise
    with cluster:
        if not read_settings(layout).has_node:
            raise CtlError(NO_CONTAINERS)
        yield


def _restore(layout: Layout, options: Options) -> list[str]:
    """Create a stopped cluster from the snapshot, with address ranges that are free on this host. Returns warnings."""
    from knarr.ctl.local.backup import volume_archives
    from knarr.ctl.local.state.resolution import check, resolve_settings
    from knarr.ctl.local.state.settings import Settings
    from knarr.ctl.local.state.settings_file import write_settings
    from knarr.ctl.testkit.snapshots.metadata import read_metadata
    from knarr.ctl.testkit.snapshots.restore import restore_objects

    def choose(original: Settings) -> Settings:
        fresh = resolve_settings(layout)
        return check(replace(original, nodes=options.nodes, node_ip=fresh.node_ip, network=fresh.network))

    directory = Path(options.snapshot)
    settings, archives = restore_objects(directory, read_metadata(directory), layout, choose)
    write_settings(layout, settings)
    return volume_archives.transfer(volume_archives.UNPACK, layout, archives)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), json.loads(sys.argv[2]))
    except CtlError as error:
        sys.exit(str(error))
