"""``ctl port-forward``: forwards local ports to a pod."""

import asyncio
import errno
import re
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from functools import partial
from socket import IPPROTO_TCP

import grpc

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskGroup, TaskSet
from knarr.containers.port_users import explain_listen_error, find_user
from knarr.control.client import Client, errors
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.forwarding import find_port, service_of, splice
from knarr.ctl.client.objects.generators import check_port
from knarr.ctl.client.objects.pods import resolve_pod
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.formats.units import saturated_int
from knarr.linux.port_holder import Holder

LOOPBACK = ("127.0.0.1", "::1")


@dataclass(frozen=True)
class Forward:
    """A port to forward. ``local`` is 0 to pick any free port, or None to use the remote port's number."""

    local: int | None
    remote: int | str


def parse_forward(text: str) -> Forward:
    """Parse ``8080``, ``80:8080``, ``80:web`` or ``:8080``. Raises CtlError."""
    match = re.fullmatch(r"(?:(\d*):)?([a-z0-9-]+)", text)
    if not match:
        raise CtlError(f'"{text}" is not a port: write REMOTE, LOCAL:REMOTE or :REMOTE')
    remote = check_port(saturated_int(match[2]), "the port") if match[2].isdecimal() else match[2]
    if match[1] is None:
        return Forward(None, remote)
    return Forward(check_port(saturated_int(match[1]), "the local port") if match[1] else 0, remote)


@cluster_command(in_loop=True)
async def port_forward(
    context: Context,
    client: Client,
    name: str = cli.argument(metavar="POD|TYPE/NAME"),
    ports: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="[LOCAL:]REMOTE..."),
    addresses: Sequence[str] = cli.option(
        "--address",
        multiple=True,
        commas=True,
        metavar="ADDRESS,...",
        help="Local addresses to listen on. Defaults to localhost, which is 127.0.0.1 and ::1.",
    ),
) -> None:
    """Forward local ports to a pod: 'ctl port-forward POD 8080', 'ctl port-forward svc/web 8000:80'.

    Each connection is a separate stream, so a pod that terminates closes its connections but does not stop the command.
    The next connection goes to the pod that TYPE/NAME selects at that time.
    """
    namespace = context.current_namespace()
    forwards = [parse_forward(text) for text in ports]
    # Report invalid names and ports now, not at the first connection.
    pod = await resolve_pod(client, name, namespace)
    service = await service_of(client, name, namespace)
    async with TaskGroup() as tasks:
        for forward in forwards:
            port, target = find_port(forward.remote, pod, service)
            local = port if forward.local is None else forward.local
            tasks.create_task(_listen(client, name, namespace, addresses or ["localhost"], local, port, target))


async def _listen(
    client: Client, name: str, namespace: str, addresses: Sequence[str], local: int, port: int, target: int
) -> None:
    """Serve one port on all addresses. ``localhost`` includes ::1 if the host has that address."""
    serve = partial(serve_connection, client, name, namespace, port)
    hosts = dict.fromkeys(host for text in addresses for host in (LOOPBACK if text == "localhost" else [text]))
    async with TaskSet() as connections, AsyncExitStack() as stack:
        accept = accept_into(connections, serve)
        lines = []
        for host in hosts:
            try:
                server = stack.enter_context(closing(await asyncio.start_server(accept, host, local)))
            except OSError as err:
                if host != "::1" or host in addresses:
                    cause = explain_listen_error(err, host, local)
                    raise CtlError(f"unable to listen on port {local} of {host}: {cause}") from err
                if err.errno == errno.EADDRINUSE:
                    holder = find_user(IPPROTO_TCP, host, local) or Holder("another program")
                    cli.echo(f"Warning: {holder.name} listens on [::1]:{local}, so use 127.0.0.1", err=True)
                continue
            for socket in server.sockets:
                bound, local = socket.getsockname()[:2]
                lines.append(f"Forwarding from {f'[{bound}]' if ':' in bound else bound}:{local} -> {target}")
        cli.echo("\n".join(lines))
        await asyncio.Event().wait()


async def serve_connection(
    client: Client,
    name: str,
    namespace: str,
    port: int,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Forward one connection. An error is printed, and ends only this connection."""
    cli.echo(f"Handling connection for {writer.get_extra_info('sockname')[1]}")
    try:
        pod = await resolve_pod(client, name, namespace)
        _, target = find_port(port, pod, await service_of(client, name, namespace))
        await splice(client.port_forward(), pod, target, reader, writer)
    except grpc.aio.AioRpcError as err:
        cli.echo(f"error forwarding port {port}: {err.details()}", err=True)
    except (OSError, CtlError, errors.ApiError, asyncio.InvalidStateError) as err:
        cli.echo(f"error forwarding port {port}: {err}", err=True)
