"""The machines of a lab, and what one can do to them.

All is in one directory, so that a later command finds them: a directory for each machine, the state of the lab, and the
time line.
"""

import fcntl
import json
import os
import string
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from shutil import which

from pyroute2 import IPRoute

from control.insight.words import listed
from ctl.lab import announcing, switch, timeline
from ctl.lab.machine import Machine, boot
from ctl.lab.switch import Cut
from ctl.lab.timeline import Entry
from ctl.local.running import sweep
from ctl.local.running.processes import Process
from ctl.local.state.errors import LabError, Leftovers, NotWritable
from ctl.local.state.layout import Layout
from ctl.local.state.lock import claim_network
from ctl.local.state.settings import read_settings
from ctl.trees import remove_tree
from knarr.files import replace_file
from knarr.stored import from_stored

MACHINES_MAX = 20
NETWORKS = [f"198.18.{number}" for number in range(256)]
"""The links: a range for benchmarks (RFC 2544), which is routed nowhere."""
SWITCH = "switch"
SWITCH_HOST, COMPUTER_HOST, FIRST_HOST = 1, 2, 10
"""The last number of the switch's address, of this computer's, and of the first machine's."""


@dataclass
class State:
    """The stored description of a lab."""

    network: str
    device: str = ""
    """This computer's device on the link; empty if it has none."""
    processes: dict[str, list[int]] = field(default_factory=dict)
    """The first process of each machine and of the switch: its pid and start time."""
    paused: list[str] = field(default_factory=list)
    cuts: list[list[str]] = field(default_factory=list)


class Lab:
    """The lab in ``directory``.

    ``is_linked``: this computer is on the link, too, so that it reaches the machines and their services.
    ``tells``: the cluster on the machines gets an event for each entry of the time line.
    """

    def __init__(self, directory: Path, is_linked: bool = True, tells: bool = True) -> None:
        self.directory, self._is_linked, self._tells = directory, is_linked, tells

    # -- looking -------------------------------------------------------------------------------------------------

    @property
    def exists(self) -> bool:
        """Whether there is a lab."""
        return self._file.exists()

    def machines(self) -> dict[str, Machine]:
        """All machines by name, also those that are off."""
        state = self._read()
        return {name: self._machine(state, name) for name in state.processes if name != SWITCH}

    def status(self, name: str) -> str:
        """``On``, ``Paused`` or ``Off``."""
        if not self.machines()[name].is_on:
            return "Off"
        return "Paused" if name in self._read().paused else "On"

    def cuts(self) -> set[Cut]:
        """The directions in which packets are lost: sender and receiver."""
        return {(sender, receiver) for sender, receiver in self._read().cuts}

    def machine(self, name: str) -> Machine:
        """A machine on which commands can run. Raises LabError."""
        self._check([name])
        status = self.status(name)
        if status == "Off":
            raise LabError(f"machine {name} is off: 'ctl lab start {name}' starts it")
        if status == "Paused":
            raise LabError(f"machine {name} is paused: 'ctl lab resume {name}' lets it go on")
        return self.machines()[name]

    def running(self) -> list[Machine]:
        """The machines on which commands can run."""
        return [machine for name, machine in self.machines().items() if self.status(name) == "On"]

    def planes(self) -> list[Machine]:
        """The running machines with a control plane."""
        return [machine for machine in self.running() if _is_control_plane(machine)]

    @property
    def switch(self) -> Machine:
        """The switch, from which commands reach all machines. It is in no cluster."""
        return self._machine(self._read(), SWITCH)

    @property
    def network(self) -> str:
        """The link's addresses."""
        return f"{self._read().network}.0/24"

    # -- changing ------------------------------------------------------------------------------------------------

    def start(self, count: int) -> list[str]:
        """Let there be ``count`` machines, named a, b, c and so on, and start those that are off. Returns their names.

        Raises LabError, and leaves no lab that was not there before.
        """
        if os.geteuid() != 0:
            raise LabError("machines need root: run this program with sudo, or as 'ctl enter PROGRAM'")
        if not 1 <= count <= MACHINES_MAX:
            raise LabError(f"a lab has 1 to {MACHINES_MAX} machines, not {count}")
        if missing := [program for program in ("unshare", "nsenter") if which(program) is None]:
            raise LabError(f"a lab needs {' and '.join(missing)}: install the package util-linux")
        is_new = not self.exists
        if is_new and self.directory.is_dir() and any(self.directory.iterdir()):
            raise LabError(f"{self.directory} is for the lab, but there is something else in it: move that away first")
        try:
            with self._changed() as state:
                if SWITCH not in state.processes or not self._machine(state, SWITCH).is_on:
                    self._start_switch(state)
                names = sorted({*string.ascii_lowercase[:count], *state.processes} - {SWITCH})
                off = [name for name in names if not self._is_on(state, name)]
                for name in off:
                    self._boot(state, name)
        except BaseException:
            if is_new:
                self.remove()
            raise
        for name in off:
            self._tell(timeline.STARTED, name, f"machine {name} was started")
        return off

    def cut(self, name: str, *others: str, one_way: bool = False) -> str:
        """Lose all packets between a machine and ``others``, by default all others. ``one_way``: only those it sends.

        Returns what happened, in a sentence. Raises LabError.
        """
        others = self._others(name, others)
        with self._changed() as state:
            lost = [[name, other] for other in others]
            lost += [] if one_way else [[other, name] for other in others]
            state.cuts += [cut for cut in lost if cut not in state.cuts]
            self._lose(state)
        there = listed(others, MACHINES_MAX)
        message = f"nothing that {name} sends reaches {there}" if one_way else f"{name} is cut off from {there}"
        return self._tell(timeline.CUT, name, message)

    def heal(self, *names: str) -> str:
        """Mend all cuts; those of one machine; or those between the first machine and others. Raises LabError."""
        self._check(names)
        first, others = names[:1], names[1:]
        with self._changed() as state:
            mended = [
                cut
                for cut in state.cuts
                if not first or (first[0] in cut and (not others or any(other in cut for other in others)))
            ]
            state.cuts = [cut for cut in state.cuts if cut not in mended]
            self._lose(state)
        if not mended:
            return "no link is cut" + (f" there: {self.described()}" if state.cuts else "")
        between = f"{first[0]} and {listed(others, MACHINES_MAX)} reach each other again" if others else ""
        message = between or (
            f"{first[0]} reaches all others again" if first else "all machines reach each other again"
        )
        return self._tell(timeline.HEALED, first[0] if first else mended[0][0], message)

    def kill(self, name: str) -> str:
        """Pull the plug of a machine: it is silent at once, also to its peers. Raises LabError."""
        self._check([name])
        with self._changed() as state:
            machine = self._machine(state, name)
            if not machine.is_on:
                return f"machine {name} is off already"
            switch.unplug(self._machine(state, SWITCH), name)  # first, as the kernel closes its connections
            machine.end()
            state.paused = [each for each in state.paused if each != name]
        return self._tell(timeline.KILLED, name, f"machine {name} was killed")

    def pause(self, name: str) -> str:
        """Stop all processes of a machine, as if it hangs: connections stay open. Raises LabError."""
        if self.status_of(name) == "Paused":
            return f"machine {name} is paused already"
        machine = self.machine(name)
        with self._changed() as state:
            machine.signal("STOP")
            state.paused.append(name)
        return self._tell(timeline.PAUSED, name, f"machine {name} was paused")

    def resume(self, name: str) -> str:
        """Let a paused machine go on. Raises LabError."""
        if self.status_of(name) == "On":
            return f"machine {name} is not paused"
        if self.status_of(name) == "Off":
            self.machine(name)  # says what to do
        with self._changed() as state:
            self._machine(state, name).signal("CONT")
            state.paused.remove(name)
        return self._tell(timeline.RESUMED, name, f"machine {name} goes on")

    def revive(self, name: str) -> str:
        """Start a machine that was killed, with the files that it had. Its cluster is not started. Raises LabError."""
        if self.status_of(name) == "Paused":
            self.machine(name)  # says what to do
        if self.status_of(name) == "On":
            return f"machine {name} is on already"
        with self._changed() as state:
            self._boot(state, name)
        return self._tell(timeline.STARTED, name, f"machine {name} was started")

    def remove(self) -> None:
        """End all machines, and remove their files. Raises Leftovers."""
        left = []
        if self.exists:
            with self._changed() as state:
                for name in reversed(state.processes):
                    try:
                        self._machine(state, name).end()
                    except LabError as err:
                        left.append(str(err))
        if left := [*left, *(f"mount {point}" for point in sweep.mounts_below(Layout(self.directory)))]:
            raise Leftovers(left)
        names = (*string.ascii_lowercase[:MACHINES_MAX], SWITCH)
        ours = [*(self.directory / name for name in (*names, "told")), timeline.path_of(self.directory), self._file]
        for path in (*ours, self.directory / "lock") if self.exists else ():
            remove_tree(path)
        with suppress(OSError):  # it has files of the user's
            self.directory.rmdir()

    # -- details -------------------------------------------------------------------------------------------------

    def status_of(self, name: str) -> str:
        """The status of a machine. Raises LabError if there is none of this name."""
        self._check([name])
        return self.status(name)

    def described(self) -> str:
        """The cuts in words."""
        return ", ".join(f"{sender} to {receiver}" for sender, receiver in sorted(self.cuts()))

    @property
    def _file(self) -> Path:
        return self.directory / "lab.json"

    def _read(self) -> State:
        try:
            return from_stored(State, json.loads(self._file.read_text()))
        except FileNotFoundError:
            raise LabError("there is no lab: 'ctl lab up' starts one") from None

    @contextmanager
    def _changed(self) -> Iterator[State]:
        """Read the state and store it again, also after a failure, which may have changed a part. One at a time."""
        try:
            self.directory.mkdir(mode=0o755, parents=True, exist_ok=True)
            lock = os.open(self.directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as err:
            raise NotWritable(self.directory, err) from err
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)
            state = self._read() if self.exists else State(NETWORKS[0])
            try:
                yield state
            finally:
                replace_file(self._file, json.dumps(state.__dict__))
        finally:
            os.close(lock)

    def _machine(self, state: State, name: str) -> Machine:
        return Machine(name, _address(state, name), self.directory / name, Process(*state.processes[name]))

    def _is_on(self, state: State, name: str) -> bool:
        return name in state.processes and self._machine(state, name).is_on

    def _boot(self, state: State, name: str) -> None:
        machine = boot(name, _address(state, name), self.directory / name)
        state.processes[name] = [machine.process.pid, machine.process.started_ticks]
        if machine.layout.run.exists():  # a machine loses its sockets and pid files when it boots
            remove_tree(machine.layout.run)
        switch.plug(self._machine(state, SWITCH), machine)

    def _start_switch(self, state: State) -> None:
        """Start the switch, connect the machines that run, and this computer."""
        with free_network() if self._is_linked and not state.device else nullcontext(state.network) as state.network:
            process = boot(SWITCH, _address(state, SWITCH), self.directory / SWITCH).process
            state.processes[SWITCH] = [process.pid, process.started_ticks]
            here = self._machine(state, SWITCH)
            switch.set_up(here)
            if self._is_linked:
                state.device = f"knarr-lab{state.network.rpartition('.')[2]}"
                switch.plug_host(here, state.device, f"{state.network}.{COMPUTER_HOST}")
        for name in state.processes:
            if name != SWITCH and self._is_on(state, name):
                switch.plug(here, self._machine(state, name))
        if state.cuts:
            self._lose(state)

    def _lose(self, state: State) -> None:
        switch.lose(self._machine(state, SWITCH), {(sender, receiver) for sender, receiver in state.cuts})

    def _others(self, name: str, others: Sequence[str]) -> tuple[str, ...]:
        self._check([name, *others])
        if name in others:
            raise LabError(f"{name} cannot be cut off from itself: name two machines")
        names = tuple(others) or tuple(each for each in self.machines() if each != name)
        if not names:
            raise LabError("the lab has one machine only: 'ctl lab up --machines 3' adds others")
        return names

    def _check(self, names: Sequence[str]) -> None:
        known = list(self.machines())
        for name in names:
            if name not in known:
                has = "one machine, " if len(known) == 1 else ""
                raise LabError(f"there is no machine {name}: the lab has {has}{listed(known, MACHINES_MAX)}")

    def _tell(self, what: str, machine: str, message: str) -> str:
        """Put an entry on the time line, and tell the cluster. Returns the message."""
        timeline.add(self.directory, Entry(time.time(), what, machine, message))
        self.announce()
        return message

    def announce(self) -> None:
        """Let the cluster on the machines know the time line, if there is one."""
        if self._tells and (name := announcing.teller([each.name for each in self.planes()], self.cuts())):
            announcing.send(self.machines()[name], self.directory)


def _is_control_plane(machine: Machine) -> bool:
    try:
        return not read_settings(machine.layout).joined
    except LabError:  # it has no cluster
        return False


def _address(state: State, name: str) -> str:
    number = SWITCH_HOST if name == SWITCH else FIRST_HOST + string.ascii_lowercase.index(name)
    return f"{state.network}.{number}"


@contextmanager
def free_network() -> Iterator[str]:
    """The first network that this computer has no route to. No other lab takes it during the block, which makes one."""
    for network in NETWORKS:
        if (mine := claim_network(f"link {network}")) is not None:
            with mine:
                if not _has_route(network):
                    yield network
                    return
    raise LabError("this computer has a route to all of 198.18.0.0/16, where a lab's machines would be")


def _has_route(network: str) -> bool:
    with IPRoute() as kernel:
        routes = [(route.get_attr("RTA_DST"), route["dst_len"]) for route in kernel.get_routes(family=2)]
    known = [ip_network(f"{address}/{length}", strict=False) for address, length in routes if address and length]
    return any(ip_network(f"{network}.0/24").overlaps(other) for other in known)
