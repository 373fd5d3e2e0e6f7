"""``python -m knarr.cri_runtime.engine``: the container engine of a node. The runtime starts it on demand."""

import argparse
import asyncio
import fcntl
import gc
import os
import socket
from importlib import import_module
from pathlib import Path

from knarr.cri_runtime.engine import arguments, own_socket
from knarr.cri_runtime.engine.sockets import listen, tls_of
from knarr.cri_runtime.pod.socket_activation import LISTEN_FDS
from knarr.linux import ptrace_mode
from knarr.processes.process import add_flags, configure_logging, run
from knarr.storage import full_disk
from knarr.storage.files import is_at
lazy from knarr.cri_runtime.engine.networks.loopback import LoopbackNetworks
lazy from knarr.cri_runtime.engine.networks.networks import Networks
lazy from knarr.cri_runtime.engine.service import serve
lazy from knarr.cri_runtime.pod.isolation import use_ptrace

IDLE_S = 60.0


def parser() -> argparse.ArgumentParser:
    """The parser for the engine's flags."""
    flags = argparse.ArgumentParser(
        prog="python -m knarr.cri_runtime.engine", description="The Docker Engine API on top of a CRI runtime."
    )
    flags.add_argument("--runtime", required=True, metavar="ADDR", help="CRI endpoint of the node's runtime")
    flags.add_argument(
        "--state-dir", type=Path, required=True, metavar="DIR", help="directory for containers, volumes and networks"
    )
    flags.add_argument(
        "--socket", type=Path, metavar="FILE", help="Unix socket to serve the API on (default: a socket in DIR)"
    )
    flags.add_argument(
        "--idle", type=float, default=IDLE_S, metavar="SECONDS", help="exit after being idle this long (%(default)s)"
    )
    add_flags(flags)
    return flags


async def _lock(path: Path) -> None:
    """Wait for a lock file, and hold it until this process exits. Raises OSError."""
    lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    while True:  # the engine that holds the lock may be about to exit
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            await asyncio.sleep(0.2)
    # A deleted file excludes no other engine. Creating a new one would leave files in a directory that was purged.
    if not is_at(lock, path):
        os.close(lock)
        raise OSError(f"{path} was deleted while the engine waited for it, probably by 'ctl down --purge': try again")


async def _serve(args: argparse.Namespace) -> None:
    args.state_dir.mkdir(parents=True, exist_ok=True)
    default_socket = own_socket(args.runtime, args.state_dir)
    await _lock(default_socket.with_suffix(".lock"))
    inherited = [socket.socket(fileno=int(fd)) for fd in os.environ.pop(LISTEN_FDS, "").split()]
    sockets = inherited or [listen(args.socket or default_socket)]
    networks = Networks
    if ptrace_mode.is_requested():
        use_ptrace()
        networks = LoopbackNetworks
    state_dir = args.state_dir.absolute()
    tls = tls_of(state_dir) if any(listener.family != socket.AF_UNIX for listener in sockets) else None
    # This imports most of the engine. The first client can connect meanwhile.
    service = serve(args.runtime, state_dir, arguments(args.runtime, state_dir), sockets, tls, args.idle, networks)
    gc.freeze()
    gc.enable()
    await service


def main() -> None:
    """Parse the flags and serve."""
    args = parser().parse_args()
    gc.disable()  # the imports create almost no garbage, so collection stays off until they are done
    import_module("knarr.network.aiohttp_without_cas")  # a client is waiting, and the engine is only a server
    configure_logging("engine", args.log_format, args.log_level)
    os.umask(0o022)  # containers' users must be able to read their volumes
    full_disk.set_data_directory(args.state_dir)
    run(_serve(args))


if __name__ == "__main__":
    main()
