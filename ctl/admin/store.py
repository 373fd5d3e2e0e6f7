"""``ctl store``: reads and writes the store directly, without the API server. It works with any etcd."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from knarr.ctl.admin.snapshot import snapshot
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
lazy from knarr.raftstore.client import Client, errors, prefix_end

Work = Callable[[Any], Awaitable[None]]

TIMEOUT_S = 5.0
"""The timeout of requests in seconds, the default of etcdctl."""


def _run(context: Context, work: Work) -> None:
    async def with_client() -> None:
        endpoints, tls = context.store()
        client = Client(endpoints, tls=tls, timeout_s=TIMEOUT_S)
        try:
            await work(client)
        except errors.Unavailable as err:
            raise CtlError(_unreachable(endpoints, err)) from err
        except errors.EtcdError as err:
            raise CtlError(str(err)) from err
        finally:
            await client.aclose()

    asyncio.run(with_client())


def _unreachable(endpoints: list[str], err: Exception) -> str:
    reason = str(err).rpartition(": ")[2]  # gRPC's text is a chain of reasons, the last from the system
    if reason.lower().endswith("deadline exceeded"):  # the wording depends on which side noticed first
        reason = "Deadline Exceeded"
    return (
        f"the store does not respond at {', '.join(endpoints)} ({reason}): "
        f"'ctl status' shows what is running, 'ctl up' starts what is missing, and --endpoints selects another store"
    )


def _end_of(key: bytes, prefix: bool) -> bytes:
    return prefix_end(key) if prefix else b""


@cli.command()
def get(
    context: Context,
    key: str = cli.argument(),
    prefix: bool = cli.option("--prefix", help="Select all keys with this prefix."),
    keys_only: bool = cli.option("--keys-only", help="Print only keys."),
    rev: int = cli.option("--rev", default=0, metavar="N", help="Read at revision N."),
) -> None:
    """Print keys and values."""

    async def work(client: Client) -> None:
        start = key.encode()
        response = await client.range(start, _end_of(start, prefix), revision=rev, keys_only=keys_only)
        for pair in response.kvs:
            _print(pair.key)
            if not keys_only:
                _print(pair.value)

    _run(context, work)


@cli.command()
def put(context: Context, key: str = cli.argument(), value: str = cli.argument()) -> None:
    """Set a key."""

    async def work(client: Client) -> None:
        await client.put(key.encode(), value.encode())
        cli.echo("OK")

    _run(context, work)


@cli.command("del")
def delete(
    context: Context,
    key: str = cli.argument(),
    prefix: bool = cli.option("--prefix", help="Select all keys with this prefix."),
) -> None:
    """Delete keys, and print how many were deleted."""

    async def work(client: Client) -> None:
        start = key.encode()
        response = await client.delete_range(start, _end_of(start, prefix))
        cli.echo(response.deleted)

    _run(context, work)


@cli.command()
def watch(
    context: Context,
    key: str = cli.argument(),
    prefix: bool = cli.option("--prefix", help="Select all keys with this prefix."),
    rev: int = cli.option("--rev", default=0, metavar="N", help="Watch from revision N on."),
) -> None:
    """Watch keys and print their changes."""

    async def work(client: Client) -> None:
        start = key.encode()
        async for response in client.watch(start, _end_of(start, prefix), start_revision=rev):
            for event in response.events:
                cli.echo("DELETE" if event.type else "PUT")
                _print(event.kv.key)
                _print(event.kv.value)

    _run(context, work)


@cli.command()
def status(context: Context) -> None:
    """Show the status of the member that responds: version, size, leader, term and index."""

    async def work(client: Client) -> None:
        response = await client.status()
        row = (
            ",".join(context.store()[0]),
            f"{response.header.member_id:x}",
            response.version,
            f"{response.dbSize / (1 << 20):.1f}Mi",
            str(response.leader == response.header.member_id).lower(),
            str(response.raftTerm),
            str(response.raftIndex),
            str(response.header.revision),
        )
        header = ("ENDPOINT", "ID", "VERSION", "DB SIZE", "IS LEADER", "RAFT TERM", "RAFT INDEX", "REVISION")
        cli.echo(render(header, [row]), nl=False)

    _run(context, work)


def _print(data: bytes) -> None:
    """Print bytes as one line. Control characters are escaped only if stdout is a terminal."""
    if sys.stdout.isatty():
        return cli.echo(data.decode(errors="backslashreplace"))
    sys.stdout.flush()
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.buffer.flush()


store = cli.Group(
    "Read and write the store directly (etcd's API; see also 'ctl env' and etcdctl).",
    {command.name: command for command in (get, put, delete, watch, status)} | {"snapshot": snapshot},
)
