"""``ctl container stop``, ``restart``, ``kill``, ``wait``, ``rm`` and ``prune``."""

import contextlib
import signal
from collections.abc import Callable

from ctl.container import flags
from ctl.container.containers import Container, choose
from ctl.container.errors import DaemonError
from ctl.container.group import container_command, for_all
from ctl.container.names import check_name
from ctl.container.node import Node
from ctl.container.pausing import is_paused, refuse_paused, thaw
from ctl.container.prompts import agreed, tell_removed
from ctl.container.spec import Spec
from ctl.cri.log_format import parse_since
from ctl.errors import fail
from ctl.parsing import cli

names_of = cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")
grace = cli.option(
    "-t", "--time", "--timeout", "seconds", type=int, metavar="SECONDS", help="Seconds to wait before SIGKILL."
)
with_signal = cli.option("-s", "--signal", "name_of_signal", default="", metavar="SIGNAL", help="Signal to send.")


@container_command("stop")
@names_of
@grace
@with_signal
async def stop(node: Node, names: tuple[str, ...], seconds: int | None, name_of_signal: str) -> None:
    """Stop running containers: their stop signal, 10 seconds of grace (--stop-timeout), SIGKILL."""
    number = flags.parse_signal(name_of_signal) if name_of_signal else 0

    async def one(name: str) -> None:
        await _stop(node, await node.find(name), seconds, number)
        cli.echo(name)

    await for_all(names, one)


async def _stop(node: Node, container: Container, seconds: int | None, number: int) -> None:
    container = await node.keep_stopped(container)
    grace_s = container.spec.stop_timeout_s if seconds is None else seconds
    if number and container.is_running:
        await node.signal(container, number)
        await thaw(node, container)
        _wait_for_end(node, container, grace_s if grace_s >= 0 else None)
        grace_s = 0
    await thaw(node, container)
    await node.stop(container, grace_s if grace_s >= 0 else 1 << 31)


def _wait_for_end(node: Node, container: Container, patience_s: float | None) -> None:
    import asyncio  # most commands here need none of this

    from ctl.container.session import exit_code

    with contextlib.suppress(TimeoutError):
        asyncio.run(asyncio.wait_for(exit_code(node, container), patience_s))


async def start_again(node: Node, container: Container) -> None:
    """Start a container, unless it runs."""
    await refuse_paused(node, container, "cannot start a paused container, try unpause instead")
    if container.is_running:
        return
    with node.changing(container):
        container = await node.find(container.spec.id)
        if not container.is_running:
            await node.start(await node.next_attempt(container))


@container_command("restart")
@names_of
@grace
@with_signal
async def restart(node: Node, names: tuple[str, ...], seconds: int | None, name_of_signal: str) -> None:
    """Stop containers, and start them again as 'start' does."""
    number = flags.parse_signal(name_of_signal) if name_of_signal else 0

    async def one(name: str) -> None:
        container = await node.find(name)
        if container.spec.auto_remove:
            raise DaemonError(f"container {name} was run with --rm: its end removes it, it cannot be restarted")
        await _stop(node, container, seconds, number)
        await start_again(node, await node.find(name))
        cli.echo(name)

    await for_all(names, one)


@container_command("kill")
@names_of
@with_signal
async def kill(node: Node, names: tuple[str, ...], name_of_signal: str) -> None:
    """Send a signal to running containers, SIGKILL unless another is named."""
    number = flags.parse_signal(name_of_signal or "KILL")

    async def one(name: str) -> None:
        container = await node.find(name)
        if not container.is_running:
            raise DaemonError(f"cannot kill container: {name}: container {container.spec.id} is not running")
        container = await node.keep_stopped(container)
        await (node.stop(container, 0) if number == signal.SIGKILL else node.signal(container, number))
        if number == signal.SIGTERM:
            await thaw(node, container)
        cli.echo(name)

    await for_all(names, one)


@container_command("wait")
@names_of
async def wait(node: Node, names: tuple[str, ...]) -> None:
    """Wait until containers stop, and print their exit codes."""
    import asyncio

    from ctl.container.session import exit_code

    async def one(name: str) -> None:
        cli.echo(asyncio.run(exit_code(node, await node.find(name))))

    await for_all(names, one)


@container_command("rm")
@names_of
@cli.option("-f", "--force", is_flag=True, help="Kill running containers; ignore missing ones.")
@cli.option("-v", "--volumes", is_flag=True, help="Also remove anonymous volumes.")
async def rm(node: Node, names: tuple[str, ...], force: bool, volumes: bool) -> None:
    """Remove containers."""

    async def one(name: str) -> None:
        try:
            container = await node.find_tidied(name)
        except DaemonError:
            if force:
                return
            raise
        restarts = not container.is_running and await node.next_start(container) is not None
        if (container.is_running or restarts) and not force:
            state = "restarting" if restarts else "running"
            advice = f"container is {state}: stop the container before removing or force remove"
            if await is_paused(node, container):
                advice = "container is paused and must be unpaused first"
            raise DaemonError(f'cannot remove container "{name}": {advice}')
        await node.remove(container, volumes)
        cli.echo(name)

    await for_all(names, one)


@container_command("rename")
@cli.argument("name", metavar="CONTAINER")
@cli.argument("new", metavar="NEW_NAME")
async def rename(node: Node, name: str, new: str) -> None:
    """Give a container another name."""
    with node.naming():
        existing = await node.containers()
        container = choose(existing, name)
        new = new.removeprefix("/")
        if new == container.spec.name:
            raise DaemonError("Renaming a container with the same name as its current name")
        check_name(new, {other.spec.name: other.spec.id for other in existing})
        node.rename(container, new)


@container_command("prune")
@cli.option("--filter", "filters", multiple=True, metavar="KEY=VALUE", help="until or label; repeatable.")
@cli.option("-f", "--force", is_flag=True, help="Do not ask for confirmation.")
async def prune(node: Node, filters: tuple[str, ...], force: bool) -> None:
    """Remove all containers that do not run."""
    is_meant = spec_test(filters)
    if force or agreed("This will remove all stopped containers."):
        tell_removed("Deleted Containers", *await remove_stopped(node, is_meant))


async def remove_stopped(node: Node, is_meant: Callable[[Spec], bool]) -> tuple[list[str], int]:
    """Remove the containers that do not run and will not be restarted. Returns their ids, and the bytes freed."""
    from ctl.container.listing import written_bytes

    removed, size = [], 0
    for container in await node.tidy():
        if container.is_running or not is_meant(container.spec) or await node.next_start(container) is not None:
            continue
        size += await written_bytes(node, container)
        await node.remove(container, with_volumes=False)
        removed.append(container.spec.id)
    return removed, size


def spec_test(filters: tuple[str, ...]) -> Callable[[Spec], bool]:
    """A test whether a container meets every filter. Raises CtlError."""
    end, labels = float("inf"), []
    for text in filters:
        key, _, value = text.partition("=")
        if key == "until" and value:
            end = min(end, parse_since(value))
        elif key == "label" and value:
            labels.append(value)
        else:
            fail(f"invalid filter '{text}': until=TIME or label=NAME[=VALUE] is expected")

    def is_meant(spec: Spec) -> bool:
        known = {f"{name}={value}" for name, value in spec.labels.items()} | set(spec.labels)
        return spec.created_ns < end * 1e9 and known.issuperset(labels)

    return is_meant
