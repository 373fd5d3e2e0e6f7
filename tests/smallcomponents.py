"""Small programs in the place of a cluster's components, for tests of who starts and ends them."""

import os
import select
import signal
import sys

from ctl.local.host import processes
from ctl.local.state.components import Component, Probe
from ctl.local.state.settings import Settings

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
    """Answers each request with 200."""
    address = f"127.0.0.1:{port}"
    return Component(name, [sys.executable, "-c", SERVE, str(port), name, *flags], address, Probe.HTTP, [address])


def kill(process: processes.Process) -> None:
    """Return when it has ended."""
    end = os.pidfd_open(process.pid)
    os.kill(process.pid, signal.SIGKILL)
    select.select([end], [], [])
    os.close(end)
