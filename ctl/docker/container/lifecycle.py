"""``ctl container stop``, ``restart``, ``kill``, ``pause``, ``unpause``, ``wait``, ``rename``, ``rm`` and ``prune``."""

from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import with_prune_filters
from knarr.ctl.docker.command import engine_command, for_each, for_each_named, names_of
from knarr.ctl.docker.prompts import confirm, parse_filters, print_prune_summary
from knarr.ctl.lib.parsing import cli

PRUNE_FILTERS = ("label", "label!", "until")

grace = cli.option(
    "-t", "--time", "--timeout", "seconds", type=int, metavar="SECONDS", help="Seconds to wait before SIGKILL."
)
with_signal = cli.option("-s", "--signal", default="", metavar="SIGNAL", help="Signal to send.")


@engine_command("stop")
@cli.options(names_of, grace, with_signal)
def stop(client: Client, names: tuple[str, ...], seconds: int | None, signal: str) -> None:
    """Stop running containers: send the stop signal, then SIGKILL after 10 seconds (--stop-timeout)."""
    for_each_named(names, lambda name: client.post(f"{path_of(name)}/stop", t=seconds, signal=signal))


@engine_command("restart")
@cli.options(names_of, grace, with_signal)
def restart(client: Client, names: tuple[str, ...], seconds: int | None, signal: str) -> None:
    """Stop containers, and start them again as 'start' does."""
    for_each_named(names, lambda name: client.post(f"{path_of(name)}/restart", t=seconds, signal=signal))


@engine_command("kill")
@cli.options(names_of, with_signal)
def kill(client: Client, names: tuple[str, ...], signal: str) -> None:
    """Send a signal to running containers (SIGKILL by default)."""
    for_each_named(names, lambda name: client.post(f"{path_of(name)}/kill", signal=signal))


@engine_command("pause")
@names_of
def pause(client: Client, names: tuple[str, ...]) -> None:
    """Pause all processes in running containers."""
    for_each_named(names, lambda name: client.post(f"{path_of(name)}/pause"))


@engine_command("unpause")
@names_of
def unpause(client: Client, names: tuple[str, ...]) -> None:
    """Resume all processes in paused containers."""
    for_each_named(names, lambda name: client.post(f"{path_of(name)}/unpause"))


@engine_command("wait")
@names_of
def wait(client: Client, names: tuple[str, ...]) -> None:
    """Wait until containers stop, and print their exit codes."""
    for_each(names, lambda name: cli.echo(client.wait(path_of(name))))


@engine_command("rename")
def rename(
    client: Client, name: str = cli.argument(metavar="CONTAINER"), new: str = cli.argument(metavar="NEW_NAME")
) -> None:
    """Rename a container."""
    client.post(f"{path_of(name)}/rename", name=new)


@engine_command("rm")
@names_of
def rm(
    client: Client,
    names: tuple[str, ...],
    force: bool = cli.option("-f", "--force", help="Kill running containers; ignore missing ones."),
    volumes: bool = cli.option("-v", "--volumes", help="Also remove anonymous volumes."),
) -> None:
    """Remove containers."""

    def remove(name: str) -> None:
        try:
            client.delete(path_of(name), force=force, v=volumes)
            cli.echo(name)
        except DaemonError as err:
            if not (force and err.status == 404):
                raise

    for_each(names, remove)


@engine_command("prune")
def prune(
    client: Client,
    filters: tuple[str, ...] = cli.option(
        "--filter", multiple=True, metavar="KEY=VALUE", help="Filter by until or label; repeatable."
    ),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
) -> None:
    """Remove all stopped containers."""
    parsed = parse_filters(with_prune_filters(filters), PRUNE_FILTERS)
    if force or confirm("This will remove all stopped containers."):
        response = client.prune("containers", filters=parsed)
        print_prune_summary("Deleted Containers", response["ContainersDeleted"], response["SpaceReclaimed"])
