"""Makes one cluster of the machines: the first one begins it, and the others join, as people would do it."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from ctl.lab.lab import Lab
from ctl.lab.machine import Machine
from ctl.local.state.errors import LabError

LAN_FIRST, LAN_BITS = 240, 28
"""The addresses of the link that services of type LoadBalancer get."""

SURVIVORS = 3
"""With so many control planes, a cluster survives the loss of any machine."""


def planes_of(machines: int) -> int:
    """How many of so many machines are control planes, if nobody says it. Pure."""
    return SURVIVORS if machines >= SURVIVORS else 1


def form(lab: Lab, planes: int, say: Callable[[str], None]) -> None:
    """Start the clusters of machines that have one, and let all others join: ``planes`` are control planes.

    Raises LabError.
    """
    running = lab.running()
    known = [machine for machine in running if machine.layout.settings.exists()]
    with ThreadPoolExecutor(max(len(known), 1)) as pool:  # control planes need each other to start
        for line in pool.map(start, known):
            say(line)
    for number, machine in enumerate(running):
        if machine in known:
            continue
        if not known:
            lan = f"{lab.network.rpartition('.')[0]}.{LAN_FIRST}/{LAN_BITS}"
            say(_last(machine, "up", f"--load-balancer-range={lan}"))
        else:
            invitation = ["token", "create", *(["--control-plane"] if number < planes else [])]
            say(_last(machine, *run(known[0], *invitation).split()[1:]))
        known.append(machine)
    lab.announce()


def start(machine: Machine) -> str:
    """Start what does not run of a machine's cluster. Returns what ``ctl up`` says of it. Raises LabError."""
    return _last(machine, "up")


def run(machine: Machine, *words: str) -> str:
    """The output of a ``ctl`` command on a machine. Raises LabError if it fails."""
    done = machine.run("ctl", *words)
    if done.returncode:
        raise LabError(f"machine {machine.name}: {done.stderr.strip().removeprefix('error: ')}")
    return done.stdout


def _last(machine: Machine, *words: str) -> str:
    """The line that says what the command has reached."""
    lines = run(machine, *words).splitlines()
    reached = [line for line in lines if line.startswith(("up in", "joined in", "already up"))]
    return f"{machine.name}: {reached[0].partition(' (')[0]}"
