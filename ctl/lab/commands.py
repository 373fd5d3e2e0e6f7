"""``ctl lab``: simulated machines on this host, for testing how a cluster handles link and machine failures."""

import asyncio
import functools
import os
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from datetime import datetime
from pathlib import Path
from urllib.parse import urlsplit

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet, both
from knarr.control.insight.formatting import count
from knarr.ctl.client.context import Context
from knarr.ctl.lab import bootstrap, timeline
from knarr.ctl.lab.lab import Lab
from knarr.ctl.lab.machine import Machine
from knarr.ctl.lib.console.hangup import survive_hangup
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.host.rootless.isolation import Need
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.errors import LocalClusterError, NotRoot
from knarr.ctl.local.state.layout import Layout
from knarr.streams.pump import pump


def with_lab(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command so that it receives the Lab. Without root, the command runs in the lab's namespaces."""

    @functools.wraps(command)
    def call(context: Context, **values: object) -> None:
        lab = Lab(Path(f"{context.layout.state_dir.absolute()}-lab"))
        own = Layout(Path(f"{lab.directory}-namespaces"))
        if os.geteuid() != 0 and lab.exists and not own.rootless.exists():
            raise NotRoot("ctl lab")
        for warning in unfinished.warnings(lab.directory):
            cli.echo(warning, err=True)
        with inside(own, "ctl lab", is_used=lambda: lab.exists, need=Need.NAMESPACES):
            command(lab, **values)

    return call


@cli.command()
@survive_hangup()
@with_lab
@spinner("Starting the machines")
def up(
    lab: Lab,
    machines: int = cli.option(
        "--machines", type=cli.at_least(1), default=3, metavar="N", help="Number of machines; default 3."
    ),
    planes: int | None = cli.option(
        "--control-planes",
        type=cli.at_least(0),
        metavar="N",
        help="Number of control planes; default 3, or 1 with fewer than three machines. 0 creates no cluster.",
    ),
) -> None:
    """Start machines named a, b, c and so on, and form one cluster from them.

    The machines share one link, and each has its own network, processes and state directory. Run it again to start
    stopped machines or add more. With '--control-planes 0' no cluster is created: run 'ctl up' and 'ctl join' yourself.
    """
    if planes is None:
        planes = bootstrap.default_control_planes(machines)
    if planes > machines:
        raise LocalClusterError(f"{planes} control planes need as many machines: add --machines {planes}")
    with lab.starting(), unfinished.recorded(lab.directory, unfinished.LAB_UP):
        started = lab.start_machines(machines)
        if planes:
            bootstrap.form(lab, planes, cli.inform)
    cli.inform(f"{count(len(lab.machines()), 'machine')}, {len(started)} started now, on {lab.network}")
    cli.inform("'ctl lab run a' opens a shell on the first one, 'ctl lab down' removes them all")


@cli.command()
@survive_hangup()
@with_lab
@spinner("Removing the machines")
def down(lab: Lab) -> None:
    """Remove all machines, with everything on them."""
    if not lab.exists:
        lab.remove()  # what an interrupted command has left
        return cli.inform("there is no lab")
    machines = count(len(lab.machines()), "machine")
    with unfinished.recorded(lab.directory, unfinished.LAB_DOWN):
        lab.remove()
    cli.inform(f"removed {machines} and all their data")


@cli.command("list")
@with_lab
def list_(lab: Lab) -> None:
    """List the machines, with their addresses and what each cannot reach."""
    cuts = sorted(lab.cuts())
    rows = [
        (name, machine.address, lab.status(name), ",".join(receiver for sender, receiver in cuts if sender == name))
        for name, machine in lab.machines().items()
    ]
    cli.echo(render(("NAME", "ADDRESS", "STATUS", "CUT OFF FROM"), rows), nl=False)


@cli.command(options_first=True)
@with_lab
def run(
    lab: Lab,
    name: str = cli.argument(metavar="MACHINE"),
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[-- COMMAND [ARG...]]"),
) -> None:
    """Run a command on a machine, or a shell: 'ctl lab run b -- ctl status', 'ctl lab run b'.

    Exits with the command's exit code. 'ctl' and 'kubectl' use that machine's cluster. Files are shared with the host.
    """
    machine = lab.machine(name)
    command = [*(words[1:] if words[:1] == ["--"] or words[:1] == ("--",) else words)]
    argv = machine.words(*(command or [os.environ.get("SHELL") or "sh"]))
    os.execvpe(argv[0], argv, dict(machine.environment()))


@cli.command()
@with_lab
def cut(
    lab: Lab,
    name: str = cli.argument(metavar="MACHINE"),
    others: Sequence[str] = cli.argument(nargs=-1, metavar="[OTHER...]"),
    one_way: bool = cli.option(
        "--one-way", help="Drop only the packets that the first machine sends, not those sent to it."
    ),
) -> None:
    """Cut the link between a machine and others, by default all others. Packets are dropped silently."""
    cli.inform(lab.cut(name, *others, one_way=one_way))


@cli.command()
@with_lab
def heal(lab: Lab, names: Sequence[str] = cli.argument(nargs=-1, metavar="[MACHINE [OTHER...]]")) -> None:
    """Remove all cuts, those of one machine, or those between it and others."""
    cli.inform(lab.heal(*names))


def _per_machine_command(name: str, text: str, act: Callable[[Lab, str], str]) -> cli.Command:
    """Build a command that applies one action to each named machine."""

    @with_lab
    def command(lab: Lab, names: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="MACHINE...")) -> None:
        for machine_name in names:
            lab.status_of(machine_name)  # validate all names before changing anything
        for machine_name in names:
            cli.inform(act(lab, machine_name))

    command.__doc__ = text
    return cli.Command(command, name)


def _start(lab: Lab, name: str) -> str:
    message = lab.revive(name)
    machine = lab.machine(name)
    return f"{message}\n{bootstrap.start(machine)}" if machine.layout.settings.exists() else message


kill = _per_machine_command(
    "kill", "Power off machines: they stop responding immediately, and their files are kept.", Lab.kill
)
pause = _per_machine_command(
    "pause", "Stop all processes of machines, as if they hang: connections stay open.", Lab.pause
)
resume = _per_machine_command("resume", "Resume paused machines.", Lab.resume)
start = _per_machine_command("start", "Start machines that were killed, and their cluster components.", _start)


@cli.command()
@with_lab
def events(lab: Lab) -> None:
    """Show what was done to the machines, and when. 'ctl get events' also shows the consequences."""
    if not lab.exists:
        raise LocalClusterError("there is no lab: 'ctl lab up' starts one")
    rows = [
        (datetime.fromtimestamp(entry.at).strftime("%H:%M:%S"), entry.what, entry.message)
        for entry in timeline.read(lab.directory)
    ]
    cli.echo(render(("TIME", "EVENT", "MESSAGE"), rows), nl=False)


@cli.command()
@with_lab
def ui(lab: Lab, name: str = cli.argument(default="", metavar="[MACHINE]")) -> None:
    """Open the cluster's web UI to this host's browser, until Ctrl-C. Default: the first control plane."""
    planes = [lab.machine(name)] if name else lab.planes()
    if not planes:
        raise LocalClusterError(
            "no control plane is running: 'ctl lab list' shows the machines, 'ctl lab up' starts a cluster"
        )
    address = bootstrap.run(planes[0], "ui", "--no-browser").split()[0]
    asyncio.run(_forward_ui(planes[0], address))


async def _forward_ui(machine: Machine, address: str) -> None:
    port = urlsplit(address).port or 0
    async with forward_port(machine, port) as server:
        cli.echo(address.replace(f":{port}/", f":{server.sockets[0].getsockname()[1]}/"))
        cli.inform("Open the link within a minute; it works only once. Press Ctrl-C to stop.")
        await asyncio.Event().wait()  # serve_forever would wait for the browser after Ctrl-C


lab = cli.Group(
    "Simulate machines on this host, to see how a cluster handles link and machine failures.",
    {
        "up": up,
        "down": down,
        "list": list_,
        "run": run,
        "cut": cut,
        "heal": heal,
        "kill": kill,
        "start": start,
        "pause": pause,
        "resume": resume,
        "events": events,
        "ui": ui,
    },
)


@asynccontextmanager
async def forward_port(machine: Machine, port: int) -> AsyncIterator[asyncio.Server]:
    """Forward a local port to ``port`` on the machine during the block. The same number is used if it is free."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        inside = machine.socket(socket.SOCK_STREAM)
        inside.setblocking(False)
        try:
            await asyncio.get_running_loop().sock_connect(inside, ("127.0.0.1", port))
        except OSError:  # nothing is listening there any more
            inside.close()
            return
        responses, requests = await asyncio.open_connection(sock=inside)
        with closing(requests):
            await both(_copy_and_close(reader, requests), _copy_and_close(responses, writer))

    async with TaskSet() as connections:
        accept = accept_into(connections, serve)
        try:
            server = await asyncio.start_server(accept, "127.0.0.1", port)
        except OSError:
            server = await asyncio.start_server(accept, "127.0.0.1", 0)
        with closing(server):
            yield server


async def _copy_and_close(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Copy until one side closes the connection."""
    with suppress(OSError):
        await pump(source, target)
    target.close()
