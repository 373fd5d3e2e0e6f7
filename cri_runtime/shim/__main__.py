"""Start the zygote: ``python -I -S -X utf8 .../cri_runtime/shim``. Standard input is its connection to the daemon."""

import os
import sys

if os.path.exists(os.path.abspath(f"{__file__}/../../../__init__.py")):  # cri_runtime is inside the package knarr
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
else:  # in a checkout, it is beside that
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))

import array  # noqa: F401 -- socket.recv_fds would import it after the fork
import json
import socket

from knarr.cri_runtime.linux.calls import REPORT_FD
from knarr.cri_runtime.shim import init, reaper, spawn, zygote

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message


def serve_older_supervisor(request: "Message") -> None:
    """Run container setup for a supervisor from an older knarr version, which executes this program instead of forking.

    That supervisor mounts the volumes itself, and passes its descriptors after the status socket. See
    ``pod/interpreter.py``.
    """
    spec = spawn.read_spec(request["directory"], request.get("process"), request.get("tty", False))
    fds = init.InitDescriptors((), REPORT_FD)
    first = REPORT_FD + 1
    fds.users = first if spec["userns"] else -1
    if "process" in request:
        fds.container = fds.processes = first
    else:
        fds.processes = first + bool(spec["userns"]) if spec["pid"] in ("pod", "target") else -1
        fds.keeper = reaper.executable(spec["process"]) if spec["init"] else -1
    fds.status = os.dup(REPORT_FD)
    init.main(spec, fds)


if __name__ == "__main__":
    if "REQUEST" in os.environ:
        serve_older_supervisor(json.loads(os.environ["REQUEST"]))
    while (null := os.open("/dev/null", os.O_RDWR)) < REPORT_FD:
        # Keep the low numbers taken: a process that is about to enter a container moves its own descriptors there.
        pass
    connection = socket.socket(fileno=os.dup(0))
    os.dup2(null, 0)
    zygote.main(connection)
    os._exit(0)
