"""Runs the hooks of CDI device specs: programs on the node that finish a container's setup.

A hook gets the container's state as JSON on its standard input. It finds the container's root in ``config.json`` of the
state's ``bundle``. Source: OCI runtime specification, config ("POSIX-platform Hooks") and runtime ("State").
"""

import json
import os
import select
import signal

from knarr.concurrency.timeouts import POLL_S_MAX
from knarr.cri_runtime.linux.namespace import clone3
from knarr.cri_runtime.linux.process import IGNORED, close_all_but
from knarr.cri_runtime.shim.failures import Failure
from knarr.linux import compat
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.cri_runtime.shim.spec import Hook, Spec

OCI_VERSION = "1.2.0"
STATES = {
    "prestart": "creating",
    "createRuntime": "creating",
    "createContainer": "creating",
    "poststart": "running",
    "poststop": "stopped",
}
"""The supported hooks, with the state of the container that each one sees."""
OUTPUT_BYTES = 1000
"""How many bytes from the end of a failed hook's output are included in the error."""


def run(spec: Spec, name: str, pid: int, enter: Callable[[], None] | None = None) -> None:
    """Run the container's OCI hooks for one stage, such as "poststart". This blocks the supervisor.

    ``pid`` is the container's main process. ``enter`` is called in each hook's process to switch namespaces. Raises
    Failure or OSError.
    """
    for hook in spec.get("hooks", ()):
        if hook["name"] == name:
            bundle = os.path.dirname(spec["upper"])
            state = {"ociVersion": OCI_VERSION, "id": spec["container"], "status": STATES[name], "bundle": bundle}
            with Held(compat.memfd_create("state")) as state_fd, Held(compat.memfd_create("output")) as output:
                os.pwrite(state_fd, json.dumps({**state, "pid": pid} if pid > 0 else state).encode(), 0)
                if problem := _execute(hook, (state_fd, output, output), enter):
                    last = os.pread(output, OUTPUT_BYTES, max(os.fstat(output).st_size - OUTPUT_BYTES, 0))
                    text = f"{problem}: {last.decode(errors='replace').strip()}".removesuffix(": ")
                    raise Failure(f"run the {name} hook {hook['path']}", 0, "", text)


def _execute(hook: Hook, streams: tuple[int, ...], enter: Callable[[], None] | None) -> str:
    """Run a hook to completion. Return an error message, or "" on success."""
    pid, pidfd = clone3(0)
    if pid == 0:
        _exec_hook(hook, streams, enter)
    with Held(pidfd):
        waiting = select.poll()
        waiting.register(pidfd, select.POLLIN)
        if not waiting.poll(min(hook["timeout_s"], POLL_S_MAX) * 1000):
            os.killpg(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            return f"it did not end in {hook['timeout_s']} s"
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return f"exit code {code}" if code else ""


def _exec_hook(hook: Hook, streams: tuple[int, ...], enter: Callable[[], None] | None) -> None:
    """Execute the hook in this process. Never returns."""
    try:
        os.setsid()
        os.umask(0o022)
        for number in signal.valid_signals() & set(IGNORED):
            signal.signal(number, signal.SIG_DFL)
        for target, fd in enumerate(streams):
            os.dup2(fd, target)
        if enter is not None:
            enter()
        close_all_but([], above=2)
        os.execve(hook["path"], hook["args"], dict(pair.partition("=")[::2] for pair in hook["env"]))
    except (OSError, ValueError) as err:
        os.write(2, str(err).encode())
    finally:
        os._exit(127)
