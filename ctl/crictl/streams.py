"""Commands with streams: exec, attach, port-forward."""

import asyncio
import os
import sys
from contextlib import ExitStack, suppress
from typing import Any

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet, gather
from knarr.ctl.crictl import options
from knarr.ctl.crictl.client import Cri, cri_command
from knarr.ctl.crictl.group import cri
from knarr.ctl.crictl.selection import find_containers
from knarr.ctl.lib.console.stream_client import StreamTLS, forward_connection, run_stream
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
lazy from knarr.containers.port_users import explain_listen_error
lazy from knarr.protos.cri import runtime_pb2 as pb

tls_flags = cli.options(
    cli.option("--tls-sni", "--tls-server-name", default="localhost", metavar="NAME", help="Server name to verify."),
    cli.option("--tls-ca", default="", metavar="FILE", help="CA of the streaming server."),
    cli.option("--tls-cert", default="", metavar="FILE", help="Client certificate for the streaming server."),
    cli.option("--tls-key", default="", metavar="FILE", help="Client key for the streaming server."),
)
transport = cli.option(
    *("-r", "--transport"),
    type=cli.choice("spdy", "websocket"),
    help="Accepted for compatibility; streams always use WebSocket.",
)
tty_flag = cli.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY.")


@cri_command(cri, "exec", options_first=True)
@tty_flag
@transport
@options.by_name
@options.by_pod
@options.by_image
@options.state("created", "running", "exited", "unknown", names=("--state",))
@options.by_label
@options.latest
@options.last
@tls_flags
async def exec_(
    cri: Cri,
    tty: bool,
    tls_sni: str,
    tls_ca: str,
    tls_cert: str,
    tls_key: str,
    transport: object,
    words: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="[CONTAINER-ID] COMMAND [ARG...]"),
    sync: bool = cli.option("-s", "--sync", help="Run the command synchronously."),
    timeout: int = cli.option(
        "--timeout", default=0, metavar="SECONDS", help="Timeout for --sync; 0 means no timeout."
    ),
    interactive: bool = cli.option("-i", "--interactive", help="Keep STDIN open."),
    quiet: bool = cli.option("-q", "--quiet", help="Do not print the IDs of selected containers."),
    parallel: bool = cli.option("-x", "--parallel", help="With --sync: run in all containers at once."),
    ignore_errors: bool = cli.option("-e", "--ignore-errors", help="Continue if the command fails in one container."),
    **filters: Any,
) -> None:
    """Run a command in a running container, or in all that match the filters, and exit with its exit code."""
    _warn_ignored_transport(transport)
    if sync:
        warn_ignored("with --sync", {"--tty": tty, "--interactive": interactive})
    else:
        warn_ignored("without --sync", {"--timeout": timeout, "--parallel": parallel})
    tls = StreamTLS(tls_ca, tls_cert, tls_key, tls_sni)
    selected, command = await _targets(cri, words, filters)
    if parallel and sync:
        codes = await gather([_exec_sync(cri, container_id, command, timeout) for container_id in selected])
        if any(codes) and not ignore_errors:
            raise Failure(next(filter(None, codes)))
        return
    code = 0
    for container_id in selected:
        if any(filters.values()) and not quiet:
            cli.echo(f"{container_id}:")
        if sync:
            code = await _exec_sync(cri, container_id, command, timeout)
        else:
            code = await _exec(cri, container_id, command, interactive, tty, tls)
        if code and not ignore_errors:
            raise Failure(code)


def _warn_ignored_transport(transport: object) -> None:
    warn_ignored("in ctl, which always uses WebSocket", {"--transport=spdy": transport == "spdy"})


async def _targets(cri: Cri, words: tuple[str, ...], filters: dict[str, Any]) -> tuple[list[str], list[str]]:
    if filters["latest"] or filters["last"]:
        refuse_with("--latest or --last", {"--state": filters["state"]})
    if any(filters.values()):
        ids = [container.id for container in await find_containers(cri, **filters)]
        if not ids:
            raise CtlError("no container matches the filters")
        return ids, list(words)
    if len(words) < 2:
        raise CtlError("a container and a command are required: ctl cri exec CONTAINER-ID COMMAND [ARG...]")
    return [words[0]], list(words[1:])


async def _exec_sync(cri: Cri, container_id: str, command: list[str], timeout_s: int) -> int:
    request = pb.ExecSyncRequest(container_id=container_id, cmd=command, timeout=timeout_s)
    response = await cri.call(cri.runtime.ExecSync(request), f"executing command in container {container_id}")
    sys.stdout.buffer.write(response.stdout)
    sys.stdout.flush()
    sys.stderr.buffer.write(response.stderr)
    exit_code: int = response.exit_code
    return exit_code


async def _exec(cri: Cri, container_id: str, command: list[str], stdin: bool, tty: bool, tls: StreamTLS) -> int:
    _require_terminal(stdin, tty)
    request = pb.ExecRequest(container_id=container_id, cmd=command, tty=tty, stdin=stdin, stdout=True, stderr=not tty)
    response = await cri.call(cri.runtime.Exec(request), f"executing command in container {container_id}")
    return await run_stream(response.url, stdin, tty, tls)


def _require_terminal(stdin: bool, tty: bool) -> None:
    if stdin and tty and not os.isatty(0):
        raise CtlError("-t with -i needs a terminal, but standard input is not one: omit -t")


@cri_command(cri, "attach")
@tty_flag
@transport
@tls_flags
async def attach(
    cri: Cri,
    tty: bool,
    transport: object,
    container_id: str = cli.argument(metavar="CONTAINER-ID"),
    stdin: bool = cli.option("-i", "--stdin", help="Keep STDIN open."),
    **tls: str,
) -> None:
    """Attach to a running container."""
    _require_terminal(stdin, tty)
    request = pb.AttachRequest(container_id=container_id, tty=tty, stdin=stdin, stdout=True, stderr=not tty)
    response = await cri.call(cri.runtime.Attach(request), f"attaching to container {container_id}")
    _warn_ignored_transport(transport)
    if code := await run_stream(response.url, stdin, tty, StreamTLS(**tls)):
        raise Failure(code)


@cri_command(cri, "port-forward")
@transport
@tls_flags
async def port_forward(
    cri: Cri,
    transport: object,
    pod_id: str = cli.argument(metavar="POD-ID"),
    ports: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="[LOCAL_PORT:]REMOTE_PORT..."),
    **tls: str,
) -> None:
    """Forward local ports to a pod, until Ctrl-C."""
    _warn_ignored_transport(transport)
    stream_tls = StreamTLS(**tls)
    status = cri.runtime.PodSandboxStatus(pb.PodSandboxStatusRequest(pod_sandbox_id=pod_id))
    # If there is no such pod, fail now and not at the first connection.
    await cri.call(status, f"forwarding to pod {pod_id}")
    async with TaskSet() as connections:
        with ExitStack() as stack:
            for port in ports:
                for server in await _listen(connections, cri, pod_id, *parse_port(port), stream_tls):
                    stack.callback(server.close)
            await asyncio.Event().wait()


def parse_port(text: str) -> tuple[int, int]:
    """Parse ``[LOCAL:]REMOTE`` into two port numbers. Raises CtlError.

    ``80`` becomes (80, 80). ``:80`` becomes (0, 80), where 0 means any free local port.
    """
    local, colon, remote = text.rpartition(":")
    try:
        numbers = (int(local or 0) if colon else int(remote), int(remote))
    except ValueError:
        raise CtlError(f'"{text}" is not a port pair: expected [LOCAL_PORT:]REMOTE_PORT') from None
    if not (0 <= numbers[0] < 65536 and 0 < numbers[1] < 65536):
        raise CtlError(f'"{text}": a port must be a number from 1 to 65535')
    return numbers


async def _listen(
    connections: TaskSet, cri: Cri, pod_id: str, local: int, remote: int, tls: StreamTLS
) -> list[asyncio.Server]:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        cli.echo(f"Handling connection for {port}")
        try:
            request = pb.PortForwardRequest(pod_sandbox_id=pod_id, port=[remote])
            response = await cri.call(cri.runtime.PortForward(request), f"forwarding to pod {pod_id}")
            await forward_connection(response.url, reader, writer, tls)
        except (CtlError, ConnectionError) as err:  # the other connections continue
            cli.echo(f"error: {err}", err=True)

    accept = accept_into(connections, handle)
    try:
        servers = [await asyncio.start_server(accept, "127.0.0.1", local)]
    except OSError as err:
        raise CtlError(f"unable to listen on port {local}: {explain_listen_error(err, '127.0.0.1', local)}") from err
    port = servers[0].sockets[0].getsockname()[1]
    cli.echo(f"Forwarding from 127.0.0.1:{port} -> {remote}")
    with suppress(OSError):  # there may be no IPv6 here
        servers.append(await asyncio.start_server(accept, "::1", port))
        cli.echo(f"Forwarding from [::1]:{port} -> {remote}")
    return servers
