"""``ctl lab``: machines on this computer, to try out what a cluster does when links and machines fail."""

import asyncio
import functools
import os
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from control.insight.words import count
from ctl.connecting.context import Context
from ctl.lab import forming, timeline
from ctl.lab.forwarding import forward
from ctl.lab.lab import Lab
from ctl.lab.machine import Machine
from ctl.local.rootless.entry import inside
from ctl.local.state.errors import LabError, NotRoot
from ctl.local.state.layout import Layout
from ctl.parsing import cli
from ctl.printing.table import render


def with_lab(command: Callable[..., None]) -> Callable[..., None]:
    """Call a command with the lab beside the state directory. Without root, the lab has namespaces of its own."""

    @functools.wraps(command)
    def call(context: Context, **values: Any) -> None:
        lab = Lab(Path(f"{context.layout.state_dir.absolute()}-lab"))
        own = Layout(Path(f"{lab.directory}-namespaces"))
        if os.geteuid() != 0 and lab.exists and not own.rootless.exists():
            raise NotRoot("ctl lab")
        with inside(own, "ctl lab", is_used=lambda: lab.exists):
            command(lab, **values)

    return call


@cli.command()
@cli.option("--machines", type=cli.at_least(1), default=3, metavar="N", help="Number of machines; default 3.")
@cli.option(
    "--control-planes",
    "planes",
    type=cli.at_least(0),
    metavar="N",
    help="How many of them are control planes; default 3, or 1 if there are fewer machines. 0: no cluster.",
)
@with_lab
def up(lab: Lab, machines: int, planes: int | None) -> None:
    """Start machines named a, b, c and so on, and make one cluster of them.

    They are on one link, each with its own network, processes and state directory. Running it again starts what is off,
    and adds machines. With '--control-planes 0' they are empty: try 'ctl up' and 'ctl join' there yourself.
    """
    if planes is None:
        planes = forming.planes_of(machines)
    if planes > machines:
        raise LabError(f"{planes} control planes need as many machines: add --machines {planes}")
    is_new = not lab.exists
    started = lab.start(machines)
    try:
        if planes:
            forming.form(lab, planes, cli.echo)
    except BaseException:
        if is_new:
            lab.remove()
        raise
    cli.echo(f"{count(len(lab.machines()), 'machine')}, {len(started)} started now, on {lab.network}")
    cli.echo("'ctl lab run a' opens a shell on the first one, 'ctl lab down' removes them all")


@cli.command()
@with_lab
def down(lab: Lab) -> None:
    """Remove all machines, with everything on them."""
    if not lab.exists:
        return cli.echo("there is no lab")
    machines = count(len(lab.machines()), "machine")
    lab.remove()
    cli.echo(f"removed {machines}, with all that was on them")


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
@cli.argument("name", metavar="MACHINE")
@cli.argument("words", nargs=-1, metavar="[-- COMMAND [ARG...]]")
@with_lab
def run(lab: Lab, name: str, words: Sequence[str]) -> None:
    """Run a command on a machine, or a shell: 'ctl lab run b -- ctl status', 'ctl lab run b'.

    Exit code: the command's. 'ctl' and 'kubectl' there use that machine's cluster. Files are those of this computer.
    """
    machine = lab.machine(name)
    command = [*(words[1:] if words[:1] == ["--"] or words[:1] == ("--",) else words)]
    line = machine.words(*(command or [os.environ.get("SHELL") or "sh"]))
    os.execvpe(line[0], line, dict(machine.environment()))


@cli.command()
@cli.argument("name", metavar="MACHINE")
@cli.argument("others", nargs=-1, metavar="[OTHER...]")
@cli.option("--one-way", is_flag=True, help="Lose only what the first machine sends, not the answers to it.")
@with_lab
def cut(lab: Lab, name: str, others: Sequence[str], one_way: bool) -> None:
    """Cut the link between a machine and others, by default all others. Packets are lost, and nobody is told."""
    cli.echo(lab.cut(name, *others, one_way=one_way))


@cli.command()
@cli.argument("names", nargs=-1, metavar="[MACHINE [OTHER...]]")
@with_lab
def heal(lab: Lab, names: Sequence[str]) -> None:
    """Mend all cuts, those of one machine, or those between it and others."""
    cli.echo(lab.heal(*names))


def _each(name: str, text: str, act: Callable[[Lab, str], str]) -> cli.Command:
    """A command that does the same to each machine that is named."""

    @cli.argument("names", nargs=-1, required=True, metavar="MACHINE...")
    @with_lab
    def command(lab: Lab, names: Sequence[str]) -> None:
        for each in names:
            lab.status_of(each)  # a wrong name changes nothing
        for each in names:
            cli.echo(act(lab, each))

    command.__doc__ = text
    return cli.Command(command, name)


def _start(lab: Lab, name: str) -> str:
    message = lab.revive(name)
    machine = lab.machine(name)
    return f"{message}\n{forming.start(machine)}" if machine.layout.settings.exists() else message


kill = _each("kill", "Pull the plug of machines: they are silent at once, and their files stay.", Lab.kill)
pause = _each("pause", "Stop all processes of machines, as if they hang: connections stay open.", Lab.pause)
resume = _each("resume", "Let paused machines go on.", Lab.resume)
start = _each("start", "Start machines that were killed, and what they had of the cluster.", _start)


@cli.command()
@with_lab
def events(lab: Lab) -> None:
    """Show what was done to the machines, and when. 'ctl get events' has the same, with what followed from it."""
    if not lab.exists:
        raise LabError("there is no lab: 'ctl lab up' starts one")
    rows = [
        (datetime.fromtimestamp(each.at).strftime("%H:%M:%S"), each.what, each.message)
        for each in timeline.read(lab.directory)
    ]
    cli.echo(render(("TIME", "EVENT", "MESSAGE"), rows), nl=False)


@cli.command()
@cli.argument("name", default="", metavar="[MACHINE]")
@with_lab
def ui(lab: Lab, name: str) -> None:
    """Let this computer's browser open the page of the cluster, until Ctrl-C. Default: the first control plane."""
    planes = [lab.machine(name)] if name else lab.planes()
    if not planes:
        raise LabError("no control plane is on: 'ctl lab list' shows the machines, 'ctl lab up' starts a cluster")
    address = forming.run(planes[0], "ui", "--no-browser").split()[0]
    asyncio.run(_show(planes[0], address))


async def _show(machine: Machine, address: str) -> None:
    port = urlsplit(address).port or 0
    async with await forward(machine, port) as server:
        cli.echo(address.replace(f":{port}/", f":{server.sockets[0].getsockname()[1]}/"))
        cli.echo("Open it within a minute. It works once. Ctrl-C ends it.")
        await server.serve_forever()


lab = cli.Group(
    "Machines on this computer, to see what a cluster does when links and machines fail.",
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
