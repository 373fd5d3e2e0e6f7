"""Start the zygote: ``python -I -S -X utf8 .../cri_runtime/shim``. Standard input is its connection to the daemon."""

import os
import sys

if os.path.exists(os.path.abspath(f"{__file__}/../../../__init__.py")):  # cri_runtime is inside the package knarr
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
else:  # in a checkout, it is beside that
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))

import array  # noqa: F401 -- socket.recv_fds would import it after the fork
import socket

from knarr.cri_runtime.linux.calls import REPORT_FD
from knarr.cri_runtime.shim import zygote

if __name__ == "__main__":
    while (null := os.open("/dev/null", os.O_RDWR)) < REPORT_FD:
        # Keep the low numbers taken: a process that is about to enter a container moves its own descriptors there.
        pass
    connection = socket.socket(fileno=os.dup(0))
    os.dup2(null, 0)
    zygote.main(connection)
    os._exit(0)
