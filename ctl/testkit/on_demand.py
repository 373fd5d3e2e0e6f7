"""The keeper's side of a run with only Docker's API: it starts the container runtime when the first client connects.

The keeper relays the connections that it has accepted. Once the runtime is up, a link to the engine's own socket
replaces the keeper's socket, so that later clients connect directly. If the start fails, every response has the reason.
"""

import json
import os
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from knarr.ctl.client.context import environment_for
from knarr.ctl.lib.errors import CtlError, report
from knarr.ctl.local.state.layout import Layout
lazy from knarr.containers import exit_records
lazy from knarr.ctl.local.host.rootless import isolation
lazy from knarr.ctl.local.host.rootless.namespaces import inside
lazy from knarr.ctl.local.host.runtime import ACTION, ensure_runtime
lazy from knarr.ctl.local.state.directory import create_state_dir
lazy from knarr.ctl.local.state.isolation import last_isolation
lazy from knarr.ctl.local.state.own_disk import check_own_disk
lazy from knarr.ctl.testkit.images import add_user_images

CHUNK_BYTES = 1 << 16
_PROBE = re.compile(rb"(GET|HEAD) (/v[\d.]+)?/(info|_ping)[ ?]")


class OnDemandEngine:
    """Serves the clients of ``listener`` in threads, until :meth:`close` is called."""

    def __init__(self, listener: socket.socket, layout: Layout, images: Path, warn: Callable[[str], None]) -> None:
        self._listener = listener
        self._layout = layout
        self._images = images
        self._warn = warn
        self._starting = threading.Lock()
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        """Remove the runtime with its containers, networks and volumes. Raises CtlError if anything remains."""
        self._starting.acquire()  # a start in progress finishes first, and no other can begin
        if self._layout.settings.exists() or self._layout.rootless.exists():
            self._run("knarr.ctl", "down", "--purge")

    def _serve(self) -> None:
        client, _ = self._listener.accept()
        with self._starting:
            failure = self._start()
        while True:
            serve, argument = (_refuse, failure) if failure else (_relay, str(self._layout.engine_socket))
            threading.Thread(target=serve, args=(client, argument), daemon=True).start()
            client, _ = self._listener.accept()

    def _start(self) -> str:
        """Start the runtime, and return why that has failed, or an empty string."""
        layout = self._layout
        try:
            for warning in self._run(__name__, str(layout.state_dir), str(self._images)).splitlines():
                self._warn(warning)
            path = Path(self._listener.getsockname())
            link = path.with_suffix(".new")
            link.symlink_to(layout.engine_socket)
            link.replace(path)
        except (CtlError, OSError) as err:
            self._warn(failure := f"knarr's Docker engine did not start: {err}")
            return failure
        return ""

    def _run(self, module: str, *words: str) -> str:
        """Run one of knarr's programs for the run's state directory, and return its output. Raises CtlError."""
        argv = [sys.executable, "-P", "-m", module, *words]
        env = environment_for(self._layout.state_dir)
        result = subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode:
            raise CtlError(result.stderr.strip().removeprefix("error: ") or f"exit code {result.returncode}")
        return result.stdout


def start_runtime(layout: Layout, images: Path) -> None:
    """Start the runtime with the images from the state directory ``images``, and print warnings. Raises CtlError.

    This enters the runtime's namespaces, so it runs in a process of its own.
    """
    if not layout.settings.exists():  # otherwise a test has run 'ctl up'
        check_own_disk(layout.state_dir.parent, "TMPDIR")
        create_state_dir(layout.state_dir)
        layout.lock.touch()  # marks the directory as knarr's
        layout.logs.mkdir(mode=0o700, exist_ok=True)
        add_user_images(images, [layout.state_dir], print)
    (layout.state_dir / exit_records.DIRECTORY).mkdir(mode=0o700)
    with inside(layout, ACTION, need=isolation.Need.CONTAINERS):
        ensure_runtime(layout)
    if announcement := last_isolation(layout).announcement():
        print(announcement)  # to standard output, because the keeper does not show stderr


def _relay(client: socket.socket, path: str) -> None:
    with client, socket.socket(socket.AF_UNIX) as engine, suppress(OSError):
        engine.connect(path)
        sending = threading.Thread(target=_copy, args=(client, engine), daemon=True)
        sending.start()
        _copy(engine, client)
        with suppress(OSError):
            client.shutdown(socket.SHUT_RD)  # the engine has finished, so no more input is needed
        sending.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copy until the end of the input, and pass that end on, because ``docker run -i`` relies on it."""
    with suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def _refuse(client: socket.socket, reason: str) -> None:
    """Respond to one request with an error that explains why the engine did not start.

    Testcontainers first sends a probe (a ping in .NET, and ``GET /info`` in Java, Go and Node.js), and falls back to
    the host's other Docker sockets if the probe fails. To prevent that fallback, probes get a successful response, and
    the client sees the error at its next request.
    """
    with client, suppress(OSError):
        with client.makefile("rb") as request:
            line = request.readline(CHUNK_BYTES)
        is_probe = _PROBE.match(line)
        status = "200 OK" if is_probe else "500 Internal Server Error"
        body = json.dumps({"OSType": "linux", "Warnings": [reason]} if is_probe else {"message": reason})
        head = f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\nConnection: close"
        content = "" if line.startswith(b"HEAD ") else body
        client.sendall(f"HTTP/1.1 {status}\r\n{head}\r\n\r\n{content}".encode())
        client.shutdown(socket.SHUT_WR)
        while client.recv(CHUNK_BYTES):  # closing with unread input would reset the connection
            pass


if __name__ == "__main__":
    try:
        start_runtime(Layout(Path(sys.argv[1])), Path(sys.argv[2]))
    except BaseException as error:  # top level: every failure becomes one line and an exit code
        sys.exit(report(error))
    sys.stdout.flush()
    os._exit(0)  # a client is waiting, and the interpreter's shutdown is slow
