"""Implements ``docker logs``."""

from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.docker.command import engine_command, period
from knarr.ctl.docker.prompts import parse_time
from knarr.ctl.lib.console.fd_output import write_all
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli


@engine_command("logs")
@cli.option("-f", "--follow", is_flag=True, help="Follow the log.")
@period
@cli.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@cli.option("--details", is_flag=True, help="Show the labels and variables that the log options select.")
def logs(
    client: Client,
    since: str,
    until: str,
    name: str = cli.argument(metavar="CONTAINER"),
    tail: str = cli.option("-n", "--tail", default="all", metavar="N", help="Show only the last N lines."),
    **switches: bool,
) -> None:
    """Print a container's logs to stdout and stderr."""
    if tail != "all" and not tail.removeprefix("-").isdecimal():
        fail(f'invalid value for "--tail": {tail}: expected a number or all')
    tty = client.inspect_container(path_of(name))["Config"]["Tty"]
    query = {"tail": tail, "since": parse_time(since), "until": parse_time(until), **switches}
    for fd, data in client.open("GET", f"{path_of(name)}/logs", stdout=True, stderr=True, **query).frames(tty):
        write_all(fd, data)
