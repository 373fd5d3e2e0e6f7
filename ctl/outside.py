"""``python -m knarr.ctl.outside KEEPER_PID REPORT``: the port forwarder's process, which ``monitor.py`` launches.

Its standard input is the cluster's network namespace. It writes a line to its standard output when it is ready.
"""

import os
import resource
import sys
from pathlib import Path

from knarr.cri_runtime.linux.namespace import setns
from knarr.cri_runtime.linux.process import close_all_but
from knarr.ctl.local.host.port_forwarder.clients import LocalClients
from knarr.ctl.local.host.port_forwarder.forwarder import serve
from knarr.linux import compat
from knarr.linux.constants import CLONE_NEWUSER
from knarr.processes import process


def main(keeper_pid: int, report: Path) -> None:
    """Run the port forwarder in the user namespace of ``keeper_pid``, while staying in the host's network."""
    close_all_but([], above=2)  # a pipe of the user's shell must not stay open
    os.chdir("/")
    process.configure_logging("outside")
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    pidfd = compat.pidfd_open(keeper_pid)
    clients = LocalClients()
    setns(pidfd, CLONE_NEWUSER)
    process.run(serve(sys.stdin.fileno(), pidfd, report, clients, lambda: print("ready", flush=True)))


if __name__ == "__main__":
    main(int(sys.argv[1]), Path(sys.argv[2]))
