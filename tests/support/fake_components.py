"""Small programs that stand in for a cluster's components, for tests of the code that starts and stops them."""

import os
import select
import signal
import sys

from knarr.ctl.local.host import processes
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.settings import Settings
from knarr.linux import compat

SETTINGS = Settings("node", "127.0.0.1")
SERVE = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(('127.0.0.1', int(sys.argv[1])), Handler).serve_forever()
"""


def server(name: str, port: int, *flags: str) -> Component:
    """A component that responds to every request with 200."""
    address = f"127.0.0.1:{port}"
    return Component(name, [sys.executable, "-c", SERVE, str(port), name, *flags], address, Probe.HTTP, [address])


def kill(process: processes.Process) -> None:
    """Kill a process, and wait for it to exit."""
    pidfd = compat.pidfd_open(process.pid)
    os.kill(process.pid, signal.SIGKILL)
    select.select([pidfd], [], [])
    os.close(pidfd)
