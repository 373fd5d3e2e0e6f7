"""Lets Docker clients find the engine without ``ctl env``: at Docker's default socket, through systemd, or over TCP."""

import asyncio
import grp
import shutil
import socket
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import systemd
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.processes import subprocesses
from knarr.processes.child import Child
from knarr.storage.files import replace_file
lazy from knarr.ctl.local.state.pki import ensure_docker_pki
lazy from knarr.streams.pump import join_unix

DEFAULT_SOCKET = Path("/run/docker.sock")
"""The default socket of Docker clients, also known as /var/run/docker.sock."""
UNIT = systemd.DOCKER_UNIT
SYSTEMD_FD = 3
IDLE_S = 60.0
SOCKET_UNIT = """\
[Unit]
Description=Docker's socket, served by knarr

[Socket]
ListenStream=%t/docker.sock
SocketMode=0660
{group}RemoveOnStop=yes

[Install]
WantedBy=sockets.target
"""
SERVICE_UNIT = """\
[Unit]
Description=Starts knarr's node runtime for Docker's clients

[Service]
ExecStart={start}
# The runtime and its containers outlive this service.
KillMode=process
OOMPolicy=continue
TasksMax=infinity
"""


def prepare(cluster: LocalCluster) -> None:
    """Set up access for Docker clients. Raises OSError.

    If Docker is not installed, /run/docker.sock is linked to the engine of root's default cluster. If TCP access is
    enabled, its certificates are issued.
    """
    if cluster.layout.is_default and not rootless_user() and not shutil.which("dockerd"):
        with suppress(FileExistsError):
            DEFAULT_SOCKET.symlink_to(cluster.layout.engine_socket)
    if cluster.settings.docker_tcp:
        ensure_docker_pki(cluster.layout.docker_pki, cluster.settings)


def unlink(layout: Layout) -> None:
    """Remove /run/docker.sock if it is a symlink to this cluster's engine."""
    with suppress(OSError):  # there is none, or it is Docker's socket
        if DEFAULT_SOCKET.readlink() == layout.engine_socket:
            DEFAULT_SOCKET.unlink()


@cli.command("socket")
def service(context: Any, is_removed: bool = cli.option("--remove", help="Remove the units again.")) -> None:
    """Have systemd listen on Docker's socket, so that the first docker command starts the node runtime.

    The socket is /var/run/docker.sock, and without root $XDG_RUNTIME_DIR/docker.sock. Anyone who can open it has the
    privileges of its owner.
    """
    if is_removed:
        cli.echo(f"removed {UNIT}.socket" if remove(context.layout) else f"{UNIT}.socket is not installed")
        return
    if not systemd.RUNNING.is_dir():
        raise LocalClusterError(
            "socket activation needs systemd, which is not running here: 'ctl up' also creates the socket"
        )
    if not systemd.IS_USER_UNIT:
        unlink(context.layout)
        if DEFAULT_SOCKET.exists() and not (systemd.UNITS / f"{UNIT}.socket").exists():
            raise LocalClusterError(
                f'{DEFAULT_SOCKET} belongs to Docker: use eval "$(ctl env)" to point its clients at knarr'
            )
    systemd.UNITS.mkdir(parents=True, exist_ok=True)
    for suffix, text in units(context.layout).items():
        replace_file(systemd.UNITS / f"{UNIT}.{suffix}", text)
    systemd.systemctl("daemon-reload")
    systemd.systemctl("enable", "--quiet", "--now", f"{UNIT}.socket")
    cli.echo(f"installed {UNIT}.socket")


def units(layout: Layout) -> dict[str, str]:
    """Return the contents of the systemd unit files, under the keys "socket" and "service"."""
    has_group = not systemd.IS_USER_UNIT and any(group.gr_name == "docker" for group in grp.getgrall())
    return {
        "socket": SOCKET_UNIT.format(group="SocketGroup=docker\n" if has_group else ""),
        "service": SERVICE_UNIT.format(start=systemd.command(systemd.action("docker", layout))),
    }


def remove(layout: Layout) -> bool:
    """Remove this cluster's Docker socket units, and return whether they were installed. Raises LocalClusterError."""
    file = systemd.UNITS / f"{UNIT}.service"
    if (
        not file.exists()
        or systemd.command(["docker", str(layout.state_dir.absolute())]) + "\n" not in file.read_text()
    ):
        return False
    systemd.systemctl("disable", "--quiet", "--now", f"{UNIT}.socket")
    systemd.systemctl("stop", file.name)
    for unit_file in (file, file.with_suffix(".socket")):
        unit_file.unlink(missing_ok=True)
    systemd.systemctl("daemon-reload")
    return True


async def serve_socket(layout: Layout) -> None:
    """Proxy connections from the systemd socket to the engine, starting the runtime on demand. Returns when idle."""
    starting = asyncio.Lock()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            try:
                await join_unix(layout.engine_socket, reader, writer)
            except FileNotFoundError, ConnectionRefusedError:  # nothing was copied yet
                async with starting:
                    await subprocesses.wait_for_exit(Child(systemd.action("runtime", layout)))
                await join_unix(layout.engine_socket, reader, writer)
        except OSError as err:
            print(f"a connection has failed: {err}", file=sys.stderr)

    async with TaskSet() as clients:
        with closing(await asyncio.start_server(accept_into(clients, forward), sock=socket.socket(fileno=SYSTEMD_FD))):
            await asyncio.sleep(IDLE_S)
            while clients:  # noqa: ASYNC110 - the service need not exit promptly
                await asyncio.sleep(IDLE_S)
