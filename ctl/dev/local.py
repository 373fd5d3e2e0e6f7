"""Implements ``ctl dev --local``, which runs one service as a program on the host.

Once the service is deployed, ``ctl intercept`` starts the program in place of the container. If the container is
replaced, the program is started again for the new container. When the program exits, the service is built and watched
like any other.
"""

import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from knarr.containers.interception import PLACEHOLDER
from knarr.cri_runtime.linux.idle import idle_program
from knarr.ctl.client.context import Context
from knarr.ctl.dev.plan.local import Choice, choose, without_build
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.targets.target import Target
from knarr.ctl.lib.defaults import INTERCEPT_LOST_CODE, INTERCEPT_PARENT_VARIABLE
from knarr.ctl.lib.directories import make_user_directory, user_cache
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.images import draft_name
from knarr.ctl.projects.watch.loop import Loop
from knarr.ctl.projects.watch.shared import note_local_program
from knarr.processes.child import Child
from knarr.storage.files import replace_file


class LocalService:
    """Runs ``command`` on the host in place of the container of the service ``name``.

    ``owner`` is the project identifier that is used in the names of built images.
    """

    def __init__(
        self,
        context: Context,
        loop: Loop,
        owner: str,
        name: str,
        command: Sequence[str],
        host_ports: Sequence[int] = (),
    ) -> None:
        self._context = context
        self._loop = loop
        self._owner = owner
        self._name = name
        self._command = command
        self._host_ports = host_ports
        self._choice: Choice | None = None
        self._process: Child | None = None
        self._is_over = False
        self._has_placeholder = False

    @contextmanager
    def attached(self) -> Iterator[None]:
        """Prepare the placeholder image's build context on entry, and stop the host program on exit.

        Call the other methods only inside this context.
        """
        self._build_context = _placeholder_context()
        try:
            yield
        finally:
            if self._process is not None:
                _stop(self._process)
            if self._has_placeholder and not self._is_over:
                report_progress(f"{self._name} has no image yet: the next 'ctl dev' builds and starts it.")

    @property
    def running(self) -> str:
        """The service's name while its host program is running, or an empty string otherwise."""
        return self._choice.name if self._choice and self._process else ""

    def adapt(self, application: Application) -> Application:
        """Return the application without the local service's build, unless that build is needed. Raises CtlError."""
        if self._is_over:
            return application
        choice = choose(application, self._name)
        self._choice = choice
        if choice.is_shared:
            warn(f"other containers need the image of {choice.name}, so it is built, and a build restarts the program")
            return application
        if not choice.service:
            return application
        adapted = without_build(application, choice.service, self._find_earlier, self._build_context)
        image = adapted.project.image_of(choice.service)
        self._has_placeholder = image.startswith(f"{PLACEHOLDER}/")
        return adapted

    def _find_earlier(self, image: str) -> str:
        return self._loop.images.last_pinned(draft_name(image, self._owner))

    def poll(self, target: Target) -> None:
        """Start the host program if the service is deployed, or handle the program's exit."""
        if self._process is not None:
            code = self._process.poll()
            if code is not None:
                self._handle_exit(code)
        elif self._choice and not self._is_over:
            arguments = target.intercept_arguments(self._choice.name)
            if arguments:
                self._start([*arguments, f"--container={self._choice.container}"])

    def _handle_exit(self, code: int) -> None:
        self._process = None
        if code != INTERCEPT_LOST_CODE:
            self._is_over = True
            report_progress(f"{self._name} is no longer local")
            self._loop.reload()

    def _start(self, arguments: Sequence[str]) -> None:
        report_progress(f"{self._name} is local: {' '.join(self._command)}")
        note_local_program(Path.cwd())
        argv = [sys.executable, "-P", "-m", "knarr.ctl"]
        if self._context.state_dir:
            argv.append(f"--state-dir={self._context.state_dir}")
        if self._context.config:
            argv.append(f"--kubeconfig={self._context.config}")
        if self._context.context_name:
            argv.append(f"--context={self._context.context_name}")
        argv += ["intercept", "--timeout=0", *(f"--host-port={port}" for port in self._host_ports)]
        argv += [*arguments, "--", *self._command]
        variables = os.environ | {INTERCEPT_PARENT_VARIABLE: str(os.getpid())}
        self._process = Child(argv, env=variables)


def _stop(process: Child) -> None:
    """Ask the ``ctl intercept`` process to stop, and wait for it to exit."""
    try:
        # Only ctl intercept knows whether the program is already handling a Ctrl-C, so let it decide how to stop.
        process.send_signal(signal.SIGUSR1)
        process.wait()
    except KeyboardInterrupt:
        process.terminate()
        process.wait()


def _placeholder_context() -> Path:
    """Create and return the build context for placeholder images.

    The directory is in the user's cache, so that a killed process leaves no temporary directory behind.
    """
    directory = user_cache() / "placeholder"
    path = directory / "idle"
    program = idle_program()
    try:
        make_user_directory(directory)
        # A needless write would make other edit loops build again.
        if not path.exists() or path.read_bytes() != program:
            replace_file(path, program)
    except OSError as err:
        problem = f"cannot write to {directory}: {err.strerror}"
        raise CtlError(f"{problem}; XDG_CACHE_HOME chooses another cache") from err
    return directory
