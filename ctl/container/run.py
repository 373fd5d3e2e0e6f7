"""``ctl container run``, ``start`` and ``attach``: the commands that can connect the terminal to a container."""

import asyncio
import os
from contextlib import ExitStack
from typing import Any

from ctl.container import flags, session
from ctl.container.containers import Container
from ctl.container.create import create_container, creation_flags
from ctl.container.errors import DaemonError
from ctl.container.group import REFUSED, container_command, for_all
from ctl.container.lifecycle import start_again
from ctl.container.node import Node
from ctl.container.pausing import refuse_paused
from ctl.container.session import Detached
from ctl.errors import Failure, fail
from ctl.parsing import cli

detach_keys = cli.option(
    "--detach-keys",
    default="ctrl-p,ctrl-q",
    show_default=True,
    metavar="KEYS",
    help="Key sequence for detaching from the container.",
)
sig_proxy = cli.option("--sig-proxy/--no-sig-proxy", default=True, help="Forward signals to the process.")


@container_command("run", REFUSED, options_first=True)
@cli.option("-d", "--detach", is_flag=True, help="Run in the background and print the container's id.")
@cli.option(
    "-a",
    "--attach",
    "streams",
    multiple=True,
    type=cli.Choice(("stdin", "stdout", "stderr"), ignores_case=True),
    metavar="STREAM",
    help="Accepted for compatibility; the foreground has all three.",
)
@detach_keys
@sig_proxy
@creation_flags
@cli.argument("image")
@cli.argument("words", nargs=-1, metavar="[COMMAND] [ARG...]")
async def run(
    node: Node,
    image: str,
    words: tuple[str, ...],
    detach: bool,
    streams: tuple[str, ...],
    detach_keys: str,
    sig_proxy: bool,
    **given: Any,
) -> None:
    """Create and run a container from an image, pulled when it is not here.

    Ends with the program's exit code; 125 when the runtime refuses, 126 when the program cannot be invoked, 127 when
    there is no such program.

    \b
        ctl container run --name web -p 8080:8080 -d kubia
        ctl container run --rm -it busybox sh
    """
    keys = flags.parse_detach_keys(detach_keys)
    require_terminal(given["interactive"] and not detach, given["tty"])
    once = given["interactive"] and not detach
    container = await create_container(node, image, words, given, stdin_once=once, detached=detach)
    if detach:
        await node.start(container, metadata=session.size_metadata(container.spec.tty))
        cli.echo(container.spec.id)
        return
    code = await start_joined(node, container, container.spec.stdin, keys, sig_proxy)
    if code:
        raise Failure(code)


def require_terminal(stdin: bool, tty: bool) -> None:
    """Raises CtlError when the container's terminal is to get our input, and our input is no terminal."""
    if stdin and tty and not os.isatty(0):
        fail("the input device is not a TTY")


async def start_joined(
    node: Node, container: Container, stdin: bool, keys: bytes, proxy: bool, until_started: ExitStack | None = None
) -> int:
    """Start a CREATED container, attached to our streams; its exit code, or 0 after the detach keys.

    Closes ``until_started`` when it runs.
    """
    with node.attached(container):
        url = await session.output_url(node, container)
        await node.start(container, metadata=session.size_metadata(container.spec.tty))
        if until_started is not None:
            until_started.close()
        try:
            code = asyncio.run(session.foreground(node, container, url, stdin, keys, proxy))
        except Detached:
            return 0
    await node.release(container)
    return code


@container_command("start")
@cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")
@cli.option("-a", "--attach", is_flag=True, help="Attach STDOUT and STDERR, and forward signals.")
@cli.option("-i", "--interactive", is_flag=True, help="Attach STDIN.")
@detach_keys
async def start(node: Node, names: tuple[str, ...], attach: bool, interactive: bool, detach_keys: str) -> None:
    """Start containers that were created, or have stopped.

    CRI starts a container once, so a stopped one goes on as a new attempt: a new pod with the same config, the same
    name, id and writable layer. Its address may be another.
    """
    if attach or interactive:
        if len(names) > 1:
            fail("you cannot start and attach multiple containers at once")
        await _start_one_joined(node, names[0], interactive, flags.parse_detach_keys(detach_keys))
        return

    async def one(name: str) -> None:
        await start_again(node, await node.find_tidied(name))
        cli.echo(name)

    await for_all(names, one)


async def _start_one_joined(node: Node, name: str, interactive: bool, keys: bytes) -> None:
    container = await node.find_tidied(name)
    with ExitStack() as until_started:
        until_started.enter_context(node.changing(container))  # an automatic restart may begin at the same time
        container = await node.find(container.spec.id)
        if not container.is_running:
            container = await node.next_attempt(container)
            stdin = interactive and container.spec.stdin
            if code := await start_joined(node, container, stdin, keys, True, until_started):
                raise Failure(code)
            return
    await _attach(node, container, interactive, keys, True)


@container_command("attach")
@cli.argument("name", metavar="CONTAINER")
@cli.option("--no-stdin", is_flag=True, help="Do not attach STDIN.")
@detach_keys
@sig_proxy
async def attach(node: Node, name: str, no_stdin: bool, detach_keys: str, sig_proxy: bool) -> None:
    """Join our streams to a running container's first process; what it said before is in its logs."""
    container = await node.find(name)
    if not container.is_running:
        raise DaemonError("You cannot attach to a stopped container, start it first")
    await refuse_paused(node, container, "You cannot attach to a paused container, unpause it first")
    require_terminal(container.spec.stdin and not no_stdin, container.spec.tty)
    await _attach(node, container, not no_stdin, flags.parse_detach_keys(detach_keys), sig_proxy)


async def _attach(node: Node, container: Container, stdin: bool, keys: bytes, proxy: bool) -> None:
    with node.attached(container):
        url = await session.output_url(node, container)
        try:
            joined = stdin and container.spec.stdin
            code = asyncio.run(session.foreground(node, container, url, joined, keys, proxy))
        except Detached:
            cli.echo("read escape sequence", err=True)
            return
    await node.release(container)
    if code:
        raise Failure(code)
