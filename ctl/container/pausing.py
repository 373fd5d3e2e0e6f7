"""``ctl container pause`` and ``unpause``: freeze all processes of a container by its cgroup. Unlike a signal, they
cannot catch that.

CRI knows no such state: to other clients the container runs, and does not answer.
"""

from typing import Any

from ctl.container.containers import Container
from ctl.container.errors import DaemonError
from ctl.container.group import container_command, for_all
from ctl.container.node import Node
from ctl.parsing import cli

names_of = cli.argument("names", nargs=-1, required=True, metavar="CONTAINER...")


@container_command("pause")
@names_of
async def pause(node: Node, names: tuple[str, ...]) -> None:
    """Make all processes of running containers stand still."""
    await for_all(names, lambda name: _switch(node, name, True))


@container_command("unpause")
@names_of
async def unpause(node: Node, names: tuple[str, ...]) -> None:
    """Let the processes of paused containers go on."""
    await for_all(names, lambda name: _switch(node, name, False))


async def _switch(node: Node, name: str, frozen: bool) -> None:
    container = await node.find(name)
    if not container.is_running:
        raise DaemonError(f"Container {container.spec.id} is not running")
    cgroup = cgroup_of((await node.status(container))[1])
    if is_frozen(cgroup) == frozen:
        raise DaemonError(f"Container {container.spec.id} is {'already' if frozen else 'not'} paused")
    freeze(cgroup, frozen)
    cli.echo(name)


def cgroup_of(info: dict[str, Any]) -> str:
    """A container's cgroup, from the runtime's info. Raises DaemonError when that has none."""
    if not info.get("cgroup"):
        raise DaemonError("this runtime does not say which cgroup a container has")
    return str(info["cgroup"])


def is_frozen(cgroup: str) -> bool:
    """Whether a container's cgroup is frozen; False when it is unknown."""
    from cri_runtime.cgroups import detect

    return bool(cgroup) and detect().is_frozen(cgroup)


def freeze(cgroup: str, frozen: bool) -> None:
    """Freeze the processes of a cgroup, or let them continue. Raises DaemonError."""
    from cri_runtime.cgroups import detect

    try:
        detect().freeze(cgroup, frozen)
    except OSError as err:
        raise DaemonError(f"cannot {'pause' if frozen else 'unpause'}: {err}") from err


async def is_paused(node: Node, container: Container) -> bool:
    """Whether a container is paused now."""
    return container.is_running and is_frozen((await node.status(container))[1].get("cgroup", ""))


async def refuse_paused(node: Node, container: Container, text: str) -> None:
    """Raises DaemonError, with ``text``, when it is paused."""
    if await is_paused(node, container):
        raise DaemonError(text)


async def thaw(node: Node, container: Container) -> None:
    """Let a paused container continue, so that it can end."""
    if container.is_running and is_frozen(cgroup := (await node.status(container))[1].get("cgroup", "")):
        freeze(cgroup, False)
