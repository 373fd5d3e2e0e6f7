"""A cluster without containers: three ordinary processes on loopback ports, which need no privileges.

They are the store, the API server, and one process for the scheduler, the controllers and the hollow nodes. Most of
their start time is spent on imports. So they are forks of one process, which imports their common modules while the
certificates are created, and they import the rest in parallel. Outside Linux, each is a new interpreter.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import PEER, STORE_CLIENT, Layout
from knarr.ctl.local.state.node_specs import spec_of
from knarr.ctl.supervisor.fork_client import ForkServer
from knarr.ctl.supervisor.spec import ComponentSpec
from knarr.ctl.testkit import hollow
from knarr.ctl.testkit.hollow import LOOPBACK
from knarr.ctl.testkit.options import Options
from knarr.installation import portable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.local.state.settings import Settings

POLL_S = 0.02
START_TIMEOUT_S = 300.0
PYTHON = (sys.executable, "-P", "-m")
COMMON_MODULES = (
    "uvloop",
    "knarr.rpc.serving",
    "knarr.rpc.http2",
    "knarr.control.api.defaults",
    "knarr.control.client.client",
)
COMMAND_LINE_BYTES = 4096


@contextmanager
def control_plane(layout: Layout, options: Options, is_cancelled: Callable[[], bool]) -> Iterator[None]:
    """Run the cluster during the block, which starts when all nodes are ready. Raises CtlError, OSError."""
    layout.logs.mkdir(parents=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
    environment["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    with ExitStack() as stack:
        argv = [*PYTHON, "knarr.processes.forks", *COMMON_MODULES, "." * COMMAND_LINE_BYTES]
        forks = stack.enter_context(closing(ForkServer(argv, environment))) if portable.HAS_FORK_SERVER else None
        reservations = stack.enter_context(ExitStack())
        store, peer, grpc, rest = (reservations.enter_context(_reserve_address()) for _ in range(4))
        create_state(layout, options, hollow.settings(options.nodes))
        (layout.state_dir / hollow.STORE_URL).write_text(f"https://{store}")
        if forks and not forks.read_ready():
            forks = None  # each component then fails by itself, and its log shows the cause
        if not portable.CAN_RESERVE_PORTS:
            reservations.close()
        commands = {
            "apiserver": _apiserver(layout, store, grpc, rest),
            "store": _store(layout, store, peer),
            "controllers": _controllers(layout, grpc, options),
        }
        run = partial(_fork, forks) if forks else partial(_spawn, environment)
        pids = {name: stack.enter_context(run(layout, name, argv)) for name, argv in commands.items()}
        _write_configs(layout, grpc, rest)
        wait_for_nodes(layout, pids, options, is_cancelled)
        yield


def node_flags(options: Options) -> list[str]:
    """The flags of the hollow nodes, other than their number."""
    numbers = range(1, options.nodes + 1) if options.node_specs else ()
    return ["--no-taint", *(f"--capacity={spec_of(options.node_specs, number).capacity_text}" for number in numbers)]


def wait_for_nodes(layout: Layout, pids: dict[str, int], options: Options, is_cancelled: Callable[[], bool]) -> None:
    """Wait until the nodes are ready, and give them their labels and taints. Raises CtlError."""
    _wait_until_ready(layout, pids, options.nodes, is_cancelled)
    if options.node_specs:
        _mark_nodes(layout, options)


@contextmanager
def _reserve_address() -> Iterator[str]:
    """A free port. The kernel assigns a bound port to no other socket, but lets a server listen on it."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((LOOPBACK, 0))
        yield f"{LOOPBACK}:{reservation.getsockname()[1]}"


def _store(layout: Layout, address: str, peer: str) -> list[str]:
    tls = layout.tls(PEER)
    argv = ["knarr.raftstore", f"--data-dir={layout.state_dir / 'store'}", "--client-cert-auth"]
    argv += [f"--listen-client-urls=https://{address}", f"--listen-peer-urls=https://{peer}"]
    for prefix in ("--", "--peer-"):
        argv += [f"{prefix}cert-file={tls.cert}", f"{prefix}key-file={tls.key}", f"{prefix}trusted-ca-file={tls.ca}"]
    return argv


def _apiserver(layout: Layout, store: str, grpc: str, rest: str) -> list[str]:
    server, client = layout.tls("apiserver"), layout.tls(STORE_CLIENT)
    return [
        "knarr.control",
        "apiserver",
        f"--listen={grpc}",
        f"--rest-listen={rest}",
        f"--store-endpoints=https://{store}",
        f"--store-cafile={client.ca}",
        f"--store-certfile={client.cert}",
        f"--store-keyfile={client.key}",
        f"--tls-cert-file={server.cert}",
        f"--tls-private-key-file={server.key}",
        f"--client-ca-file={server.ca}",
        f"--service-account-signing-key-file={layout.signing_key}",
    ]


def _controllers(layout: Layout, server: str, options: Options) -> list[str]:
    def component(name: str) -> list[str]:
        tls = layout.tls(name)
        files = [f"--client-certificate={tls.cert}", f"--client-key={tls.key}", f"--certificate-authority={tls.ca}"]
        return [name, f"--server={server}", f"--listen={LOOPBACK}:0", *files]

    ca = layout.tls("ca")
    return [
        *("knarr.control", *component("hollow"), f"--nodes={options.nodes}", *node_flags(options), "+"),
        *(*component("scheduler"), "+"),
        *(*component("controllers"), f"--cluster-signing-cert-file={ca.cert}", f"--cluster-signing-key-file={ca.key}"),
    ]


@contextmanager
def _fork(forks: ForkServer, layout: Layout, name: str, argv: list[str]) -> Iterator[int]:
    """Run a module during the block, and yield its pid. It is killed afterwards, since its data is discarded."""
    unsupervised = {"pid_file": "", "address": "", "probe": "", "tls": (), "needs": ()}
    fields = {"name": name, "argv": [*PYTHON, *argv], "env": forks.env, "log": str(layout.log(name))}
    if not (pid := forks.start(ComponentSpec(fields | unsupervised))):
        raise CtlError(f"cannot start {name}: knarr's modules could not be imported, or have just changed; try again")
    try:
        yield pid
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)  # no other process gets the pid before it is reaped
        forks.reap(pid)


@contextmanager
def _spawn(environment: dict[str, str], layout: Layout, name: str, argv: list[str]) -> Iterator[int]:
    """As :func:`_fork`, in a new interpreter."""
    from subprocess import Popen

    with layout.log(name).open("ab") as log, Popen([*PYTHON, *argv], stdout=log, stderr=log, env=environment) as child:
        try:
            yield child.pid
        finally:
            child.kill()


def create_state(layout: Layout, options: Options, settings: Settings) -> None:
    """Create the keys and certificates, and restore the snapshot if there is one. Raises CtlError, OSError."""
    from knarr.ctl.local.state.pki import ensure_key, ensure_pki  # imported while the fork server starts

    if options.snapshot:
        from knarr.ctl.testkit.snapshots.metadata import read_metadata
        from knarr.ctl.testkit.snapshots.restore import restore_objects

        restore_objects(Path(options.snapshot), read_metadata(Path(options.snapshot)), layout, lambda _: settings)
    ensure_pki(layout.pki, settings)
    ensure_key(layout.signing_key, is_rsa=settings.control_plane.is_upstream)


def _mark_nodes(layout: Layout, options: Options) -> None:
    import asyncio

    from knarr.control.client import Client
    from knarr.ctl.local.host.node_marks import mark_nodes

    async def mark() -> None:
        async with Client.from_config(layout.config) as client:
            await mark_nodes(client, [f"hollow-{index + 1}" for index in range(options.nodes)], options.node_specs)

    asyncio.run(mark())


def _write_configs(layout: Layout, grpc: str, rest: str) -> None:
    from knarr.control.client.kubeconfig import extension  # imported while the components start
    from knarr.ctl.client.config import render_config
    from knarr.ctl.local.state.pki import write_private

    tls = layout.admin_tls()
    for path, server, marks in (
        (layout.config, grpc, []),
        (layout.kubeconfig, f"https://{rest}", extension(grpc, layout.state_dir)),
    ):
        config = render_config(server, tls.ca, tls.cert, tls.key, marks=marks)
        write_private(path, json.dumps(config, indent=2).encode(), durable=False)


def _wait_until_ready(layout: Layout, pids: dict[str, int], nodes: int, is_cancelled: Callable[[], bool]) -> None:
    from knarr.ctl.testkit.rest import RestClient

    api = RestClient(layout)
    deadline = time.monotonic() + START_TIMEOUT_S
    while not is_cancelled():
        with suppress(CtlError):
            if sum(map(_is_ready, api.request("GET", "/api/v1/nodes")["items"])) == nodes:
                return
        for name, pid in pids.items():
            if portable.has_exited(pid):
                raise CtlError(f"{name} has exited:\n{log_tail(layout, name)}")
        if time.monotonic() > deadline:
            raise CtlError(f"the cluster is not ready after {START_TIMEOUT_S:g}s:\n{log_tail(layout, 'apiserver')}")
        time.sleep(POLL_S)


def _is_ready(node: dict[str, Any]) -> bool:
    """Whether the node has reported that it is ready. A snapshot's nodes have no heartbeat until they do."""
    conditions = (item for item in node["status"].get("conditions", ()) if item.get("lastHeartbeatTime"))
    return any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)


def log_tail(layout: Layout, name: str) -> str:
    """The last lines of a component's log."""
    from knarr.ctl.local.host import processes

    return "\n".join(processes.log_tail(layout.log(name)))
