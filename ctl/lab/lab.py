"""The machines of a lab, and the operations on them.

All state is in one directory, so that later commands can find it: a directory for each machine, the state of the lab,
and the timeline.
"""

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

from knarr.control.insight.formatting import join_names
from knarr.ctl.lab import events, switch, timeline
from knarr.ctl.lab.machine import Machine, boot, kill_orphaned_machine
from knarr.ctl.lab.switch import Cut
from knarr.ctl.lab.timeline import Entry
from knarr.ctl.lib.defaults import UNFINISHED
from knarr.ctl.lib.directories import remove_tree
from knarr.ctl.local.host import cleanup
from knarr.ctl.local.host.processes import Process
from knarr.ctl.local.state.errors import Leftovers, LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import claim_network, locked_directory
from knarr.ctl.local.state.settings_file import read_settings
from knarr.storage.files import TEMP_SUFFIX, replace_file
from knarr.storage.stored_records import from_stored

MACHINES_MAX = 20
NETWORKS = [f"198.18.{number}" for number in range(256)]
"""The /24 prefixes that a lab may use. They are reserved for benchmarks (RFC 2544), and not publicly routed."""
SWITCH = "switch"
SWITCH_OCTET, HOST_OCTET, FIRST_MACHINE_OCTET = 1, 2, 10
"""The last octet of the addresses of the switch, the host and the first machine."""


@dataclass
class State:
    """The stored description of a lab."""

    network: str
    device: str = ""
    """The name of the host's interface on the lab network, or an empty string if the host is not connected."""
    processes: dict[str, list[int]] = field(default_factory=dict)
    """The pid and start time of each machine's init process, keyed by machine name. The switch is included."""
    paused: list[str] = field(default_factory=list)
    cuts: list[list[str]] = field(default_factory=list)


class Lab:
    """A set of simulated machines on a shared network, whose state is stored in ``directory``.

    If ``is_linked`` is true, the host is connected to that network too. If ``is_verbose`` is true, operations such as
    killing a machine are published as Kubernetes Events.
    """

    def __init__(self, directory: Path, is_linked: bool = True, is_verbose: bool = True) -> None:
        self.directory = directory
        self._is_linked = is_linked
        self._is_verbose = is_verbose

    # -- queries -------------------------------------------------------------------------------------------------

    @property
    def exists(self) -> bool:
        """Whether there is a lab."""
        return self._file.exists()

    def machines(self) -> dict[str, Machine]:
        """Return all machines by name, including those that are powered off."""
        state = self._read()
        return {name: self._machine(state, name) for name in state.processes if name != SWITCH}

    def status(self, name: str) -> str:
        """Return a machine's power state, which is ``On``, ``Paused`` or ``Off``."""
        if not self.machines()[name].is_on:
            return "Off"
        return "Paused" if name in self._read().paused else "On"

    def cuts(self) -> set[Cut]:
        """Return the (sender, receiver) pairs of machines between which packets are dropped."""
        return {(sender, receiver) for sender, receiver in self._read().cuts}

    def machine(self, name: str) -> Machine:
        """Return the machine with this name. Raises LocalClusterError if it is unknown, off or paused."""
        self._check([name])
        status = self.status(name)
        if status == "Off":
            raise LocalClusterError(f"machine {name} is off: 'ctl lab start {name}' starts it")
        if status == "Paused":
            raise LocalClusterError(f"machine {name} is paused: 'ctl lab resume {name}' resumes it")
        return self.machines()[name]

    def running(self) -> list[Machine]:
        """The machines on which commands can run."""
        return [machine for name, machine in self.machines().items() if self.status(name) == "On"]

    def planes(self) -> list[Machine]:
        """The running machines with a control plane."""
        return [machine for machine in self.running() if _is_control_plane(machine)]

    @property
    def switch(self) -> Machine:
        """The machine that acts as the lab's network switch. It can reach all other machines."""
        return self._machine(self._read(), SWITCH)

    @property
    def network(self) -> str:
        """The CIDR of the lab's network."""
        return f"{self._read().network}.0/24"

    # -- operations ----------------------------------------------------------------------------------------------

    def start(self, count: int) -> list[str]:
        """Ensure that ``count`` machines, named a, b, c and so on, are running. Returns the names of those started.

        Raises LocalClusterError. A lab that this call created is removed on failure.
        """
        with self.starting():
            return self.start_machines(count)

    def start_machines(self, count: int) -> list[str]:
        """Like :meth:`start`, for a caller that is already inside :meth:`starting`."""
        if not 1 <= count <= MACHINES_MAX:
            raise LocalClusterError(f"a lab has 1 to {MACHINES_MAX} machines, not {count}")
        if missing := [program for program in ("unshare", "nsenter") if which(program) is None]:
            raise LocalClusterError(f"a lab needs {' and '.join(missing)}: install the package util-linux")
        if not self.exists:
            self._save(State(NETWORKS[0]))  # from now on, the files in the directory are known to be the lab's
        with self._edit_state() as state:
            if SWITCH not in state.processes or not self._machine(state, SWITCH).is_on:
                self._start_switch(state)
                self._save(state)
            names = sorted({*string.ascii_lowercase[:count], *state.processes} - {SWITCH})
            off = [name for name in names if not self._is_on(state, name)]
            for name in off:
                self._boot(state, name)
                self._save(state)
        for name in off:
            self._record(timeline.STARTED, name, f"machine {name} was started")
        return off

    @contextmanager
    def starting(self) -> Iterator[None]:
        """Lock the lab during the block, and remove a new lab if the block fails. Raises LocalClusterError."""
        if os.geteuid() != 0:
            raise LocalClusterError("machines need root: run this program with sudo, or as 'ctl enter PROGRAM'")
        if self._has_other_files() and not self.exists:
            raise LocalClusterError(f"the lab's directory {self.directory} contains other files: move them away first")
        with locked_directory(self.directory):
            is_new = not self.exists
            try:
                yield
            except BaseException:
                if is_new:
                    self.remove()
                raise

    def cut(self, name: str, *others: str, one_way: bool = False) -> str:
        """Drop all packets between a machine and ``others``, which defaults to all other machines.

        If ``one_way`` is true, only outgoing packets are dropped. Returns a message for the user. Raises
        LocalClusterError.
        """
        others = self._others(name, others)
        with self._edit_state() as state:
            lost = [[name, other] for other in others]
            lost += [] if one_way else [[other, name] for other in others]
            state.cuts += [cut for cut in lost if cut not in state.cuts]
            self._apply_cuts(state)
        receivers = join_names(others, MACHINES_MAX)
        message = f"nothing that {name} sends reaches {receivers}" if one_way else f"{name} is cut off from {receivers}"
        return self._record(timeline.CUT, name, message)

    def heal(self, *names: str) -> str:
        """Restore broken network links, and return a message for the user. Raises LocalClusterError.

        Without names, all links are restored. With one name, all of that machine's links are restored. With several
        names, the links between the first machine and the rest are restored.
        """
        self._check(names)
        first = names[:1]
        others = names[1:]
        with self._edit_state() as state:
            healed = [
                cut
                for cut in state.cuts
                if not first or (first[0] in cut and (not others or any(other in cut for other in others)))
            ]
            state.cuts = [cut for cut in state.cuts if cut not in healed]
            self._apply_cuts(state)
        if not healed:
            return "no link is cut" + (f" there: {self.describe_cuts()}" if state.cuts else "")
        between = f"{first[0]} and {join_names(others, MACHINES_MAX)} reach each other again" if others else ""
        message = between or (
            f"{first[0]} reaches all others again" if first else "all machines reach each other again"
        )
        return self._record(timeline.HEALED, first[0] if first else healed[0][0], message)

    def kill(self, name: str) -> str:
        """Power off a machine without notifying its peers. Raises LocalClusterError."""
        self._check([name])
        with self._edit_state() as state:
            machine = self._machine(state, name)
            if not machine.is_on:
                return f"machine {name} is already off"
            switch.unplug(self._machine(state, SWITCH), name)  # first, because the kernel closes its connections
            machine.end()
            state.paused = [paused for paused in state.paused if paused != name]
        return self._record(timeline.KILLED, name, f"machine {name} was killed")

    def pause(self, name: str) -> str:
        """Freeze all processes on a machine to simulate a hang. Raises LocalClusterError."""
        if self.status_of(name) == "Paused":
            return f"machine {name} is already paused"
        machine = self.machine(name)
        with self._edit_state() as state:
            machine.signal("STOP")
            state.paused.append(name)
        return self._record(timeline.PAUSED, name, f"machine {name} was paused")

    def resume(self, name: str) -> str:
        """Resume a paused machine. Raises LocalClusterError."""
        if self.status_of(name) == "On":
            return f"machine {name} is not paused"
        if self.status_of(name) == "Off":
            self.machine(name)  # raises an error with the remedy
        with self._edit_state() as state:
            self._machine(state, name).signal("CONT")
            state.paused.remove(name)
        return self._record(timeline.RESUMED, name, f"machine {name} was resumed")

    def revive(self, name: str) -> str:
        """Boot a killed machine again, without starting its cluster components. Raises LocalClusterError."""
        if self.status_of(name) == "Paused":
            self.machine(name)  # raises an error with the remedy
        if self.status_of(name) == "On":
            return f"machine {name} is already on"
        with self._edit_state() as state:
            self._boot(state, name)
        return self._record(timeline.STARTED, name, f"machine {name} was started")

    def remove(self) -> None:
        """Stop all machines, and remove their files. Raises Leftovers."""
        is_own = self.exists or (os.access(self.directory, os.W_OK) and not self._has_other_files())
        if is_own:
            with locked_directory(self.directory):
                self._remove()
        else:
            remove_tree(self.directory / UNFINISHED)

    def _remove(self) -> None:
        left = []
        names = (*string.ascii_lowercase[:MACHINES_MAX], SWITCH)
        if self.exists:
            with self._edit_state() as state:
                for name in reversed(state.processes):
                    try:
                        self._machine(state, name).end()
                    except LocalClusterError as err:
                        left.append(str(err))
                for name in names:
                    kill_orphaned_machine(self.directory / name)
        if left := [*left, *(f"mount {point}" for point in cleanup.mounts_below(Layout(self.directory)))]:
            raise Leftovers(left)
        own_paths = [
            *(self.directory / name for name in (*names, "told")),
            timeline.path_of(self.directory),
            self._file.with_suffix(TEMP_SUFFIX),
            self._file,
        ]
        if not self.exists:
            own_paths = [self._file.with_suffix(TEMP_SUFFIX)]
        for path in (*own_paths, self.directory / UNFINISHED, self.directory / "lock"):  # others wait until the end
            remove_tree(path)
        with suppress(OSError):  # it contains the user's files
            self.directory.rmdir()

    # -- details -------------------------------------------------------------------------------------------------

    def status_of(self, name: str) -> str:
        """The status of a machine. Raises LocalClusterError if there is none of this name."""
        self._check([name])
        return self.status(name)

    def describe_cuts(self) -> str:
        """Describe the broken network links, as in "a to b, b to a"."""
        return ", ".join(f"{sender} to {receiver}" for sender, receiver in sorted(self.cuts()))

    @property
    def _file(self) -> Path:
        return self.directory / "lab.json"

    def _read(self) -> State:
        try:
            return from_stored(State, json.loads(self._file.read_text()))
        except FileNotFoundError:
            raise LocalClusterError("there is no lab: 'ctl lab up' starts one") from None

    @contextmanager
    def _edit_state(self) -> Iterator[State]:
        """Yield the lab's state under a lock, and save it afterwards, even if the block fails partway."""
        with locked_directory(self.directory):
            state = self._read()
            try:
                yield state
            finally:
                self._save(state)

    def _save(self, state: State) -> None:
        replace_file(self._file, json.dumps(state.__dict__))

    def _has_other_files(self) -> bool:
        """Return whether the lab's directory contains anything besides knarr's lock and temporary files."""
        own = ("lock", UNFINISHED, self._file.with_suffix(TEMP_SUFFIX).name)
        return any(path.name not in own for path in self.directory.glob("*"))

    def _machine(self, state: State, name: str) -> Machine:
        return Machine(name, _address(state, name), self.directory / name, Process(*state.processes[name]))

    def _is_on(self, state: State, name: str) -> bool:
        return name in state.processes and self._machine(state, name).is_on

    def _boot(self, state: State, name: str) -> None:
        machine = boot(name, _address(state, name), self.directory / name)
        if machine.layout.run.exists():  # a machine loses its sockets and pid files when it boots
            remove_tree(machine.layout.run)
        switch.plug(self._machine(state, SWITCH), machine)
        state.processes[name] = [machine.process.pid, machine.process.started_ticks]  # only a complete one counts as on

    def _start_switch(self, state: State) -> None:
        """Start the switch, and connect the running machines and the host."""
        with free_network() if self._is_linked and not state.device else nullcontext(state.network) as state.network:
            process = boot(SWITCH, _address(state, SWITCH), self.directory / SWITCH).process
            state.processes[SWITCH] = [process.pid, process.started_ticks]
            switch_machine = self._machine(state, SWITCH)
            switch.set_up(switch_machine)
            if self._is_linked:
                state.device = f"knarr-lab{state.network.rpartition('.')[2]}"
                switch.plug_host(switch_machine, state.device, f"{state.network}.{HOST_OCTET}")
        for name in state.processes:
            if name != SWITCH and self._is_on(state, name):
                switch.plug(switch_machine, self._machine(state, name))
        if state.cuts:
            self._apply_cuts(state)

    def _apply_cuts(self, state: State) -> None:
        switch.apply_cuts(self._machine(state, SWITCH), {(sender, receiver) for sender, receiver in state.cuts})

    def _others(self, name: str, others: Sequence[str]) -> tuple[str, ...]:
        self._check([name, *others])
        if name in others:
            raise LocalClusterError(f"{name} cannot be cut off from itself: name two machines")
        names = tuple(others) or tuple(other for other in self.machines() if other != name)
        if not names:
            raise LocalClusterError("the lab has only one machine: 'ctl lab up --machines 3' adds others")
        return names

    def _check(self, names: Sequence[str]) -> None:
        known = list(self.machines())
        for name in names:
            if name not in known:
                has = "one machine, " if len(known) == 1 else ""
                raise LocalClusterError(
                    f"there is no machine {name}: the lab has {has}{join_names(known, MACHINES_MAX)}"
                )

    def _record(self, reason: str, machine: str, message: str) -> str:
        """Add an entry to the timeline, and publish it to the cluster. Returns the message."""
        timeline.add(self.directory, Entry(time.time(), reason, machine, message))
        self.announce()
        return message

    def announce(self) -> None:
        """Publish the lab's timeline as Kubernetes Events, if the machines run a cluster."""
        if self._is_verbose and (name := events.best_connected([plane.name for plane in self.planes()], self.cuts())):
            events.start_publisher(self.machines()[name], self.directory)


def _is_control_plane(machine: Machine) -> bool:
    try:
        return not read_settings(machine.layout).joined
    except LocalClusterError:  # it has no cluster
        return False


def _address(state: State, name: str) -> str:
    number = SWITCH_OCTET if name == SWITCH else FIRST_MACHINE_OCTET + string.ascii_lowercase.index(name)
    return f"{state.network}.{number}"


@contextmanager
def free_network() -> Iterator[str]:
    """Yield a network prefix that overlaps none of the host's routes, and reserve it during the block."""
    for network in NETWORKS:
        if (reservation := claim_network(f"link {network}")) is not None:
            with reservation:
                if not _has_route(network):
                    yield network
                    return
    raise LocalClusterError("no network is free for a lab: this host has routes to all of 198.18.0.0/16")


def _has_route(network: str) -> bool:
    with IPRoute() as kernel:
        routes = [(route.get_attr("RTA_DST"), route["dst_len"]) for route in kernel.get_routes(family=2)]
    known = [ip_network(f"{address}/{length}", strict=False) for address, length in routes if address and length]
    return any(ip_network(f"{network}.0/24").overlaps(other) for other in known)
