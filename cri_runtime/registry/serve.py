"""Run the registry as a service."""

import asyncio
import logging
import signal
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import cast

from aiohttp import web

from knarr.concurrency.tasks import TaskSet, background, in_thread
from knarr.cri_runtime.images.client.hosts import Endpoint, Registries
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.registry.app import Registry
from knarr.cri_runtime.registry.borrowed_port import BorrowedPort, Dispatcher
from knarr.cri_runtime.registry.garbage_collection import Collector, Policy
from knarr.cri_runtime.registry.mirror import Mirror
from knarr.cri_runtime.registry.repositories import Repositories
from knarr.cri_runtime.registry.users import load_users
from knarr.linux.host_access import is_forwarded
from knarr.network.http_proxy import is_loopback
from knarr.processes.process import DRAIN_S
from knarr.rpc.malformed_http import reject_malformed
from knarr.rpc.tls import TLS

log = logging.getLogger(__name__)

BACKLOG = 128


class ListenError(OSError):
    """The registry cannot listen on its address. The message includes the address and suggests a remedy."""


class CertificateError(OSError):
    """The TLS certificate or key cannot be used. The message identifies both files."""


@dataclass(frozen=True)
class Options:
    """The options of a registry besides its directory and address."""

    certificate: Path | None = None
    """A PEM file with the certificate and its chain. With ``key``, the registry serves TLS."""
    key: Path | None = None
    users: Path | None = None
    """An htpasswd file with the users who may access the registry, or None to allow everyone."""
    mirror: str = ""
    """URL of the upstream registry."""
    registries: Registries = field(default_factory=Registries)
    """The credentials and CA certificates for the upstream registry."""
    collect: Policy = field(default_factory=Policy)
    pushes: str = "everybody"
    """Who may push and delete images: "everybody", "root" or "nobody"."""
    borrowed_port: int = 0
    """A localhost port that is redirected to the registry until another program binds that port. 0 means none."""
    is_shared: bool = False
    """Whether all accounts of this host may pull, even if they may not push."""


def split_address(listen: str) -> tuple[str, int]:
    """Split ``host:port`` or ``[::1]:port``. Raises ListenError."""
    host, colon, port = listen.removeprefix("http://").rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535:
        raise ListenError(f'"{listen}" is not a valid listen address; use host:port, for example 127.0.0.1:5000')
    return host.strip("[]") or "0.0.0.0", int(port)


@asynccontextmanager
async def running(root: Path, listen: str, options: Options | None = None) -> AsyncIterator[str]:
    """Run a registry for the duration of a ``with`` block, and yield its ``host:port``. Port 0 selects a free port.

    Requests in progress may finish at shutdown. Raises ListenError, CertificateError or UsersFileError, or OSError if
    ``root`` cannot be used.
    """
    async with open_registry(root, listen, options or Options()) as (address, _):
        yield address


@asynccontextmanager
async def open_registry(root: Path, listen: str, options: Options) -> AsyncIterator[tuple[str, Collector]]:
    """Run a registry for the duration of a ``with`` block, and yield its address and garbage collector."""
    host, port = split_address(listen)
    if options.pushes == "root" and not is_loopback(listen.removeprefix("http://")) and is_forwarded():
        # The port forwarder marks the connections of other users only for servers on loopback.
        raise ListenError(
            f"cannot listen on {listen}: in a rootless cluster's network, --pushes root can identify users only on "
            f"loopback; listen on 127.0.0.1, or use --users instead"
        )
    tls = _tls(options)
    users = load_users(options.users) if options.users else None
    repositories = await in_thread(Repositories, root)
    collector = Collector(repositories, options.collect)
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(Session()) if options.mirror else None
        tasks = await stack.enter_async_context(TaskSet())  # its downloads end before their session closes
        mirror = Mirror(repositories, session, upstream(options), tasks) if session else None
        app = Registry(repositories, users, mirror, options.pushes, options.is_shared).app()
        borrowed = BorrowedPort(options.borrowed_port, tasks)
        if options.borrowed_port:
            app.on_response_prepare.append(borrowed.close_after)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=DRAIN_S)
        await runner.setup()
        reject_malformed(runner.server)
        stack.push_async_callback(runner.cleanup)
        handler = cast(web.Server, runner.server)
        protocol = partial(Dispatcher, borrowed, handler) if options.borrowed_port else handler
        try:
            server = await asyncio.get_running_loop().create_server(protocol, host, port, ssl=tls, backlog=BACKLOG)
        except OSError as err:
            raise ListenError(
                f"cannot listen on {listen}: {err.strerror or err}; stop the process using it, or choose another"
            ) from err
        stack.callback(server.close)
        await stack.enter_async_context(background(collector.run()))
        bound_port = server.sockets[0].getsockname()[1]
        yield f"[{host}]:{bound_port}" if ":" in host else f"{host}:{bound_port}", collector


def upstream(options: Options) -> Endpoint:
    """The endpoint of the mirrored registry. Raises RegistriesFileError for a CA file that cannot be read."""
    return options.registries.upstream(options.mirror)


def _tls(options: Options) -> ssl.SSLContext | None:
    if options.certificate is None or options.key is None:
        return None
    try:
        return TLS(options.certificate, options.key, options.certificate, mutual=False).server_credentials()
    except OSError as err:  # includes ssl.SSLError
        raise CertificateError(f"cannot serve with {options.certificate} and {options.key}: {err}") from err


async def serve(root: Path, listen: str, options: Options | None = None) -> None:
    """Serve until canceled, then let running requests finish. SIGUSR1 collects garbage at once.

    The registry is ready when ``GET /v2/`` succeeds.

    Raises as :func:`running`.
    """
    collect_requested = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, collect_requested.set)
    async with open_registry(root, listen, options or Options()) as (address, collector):
        log.info("serving", extra={"address": address, "root": str(root)})
        while True:
            await collect_requested.wait()
            collect_requested.clear()
            await collector.collect()
