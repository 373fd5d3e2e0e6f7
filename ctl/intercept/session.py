"""Runs an interception: waits for the containers to stop, starts the local program, and routes traffic to it."""

import asyncio
import os
import select
import signal
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from knarr.concurrency.tasks import background, in_thread
from knarr.control.client import errors
from knarr.cri_runtime.linux.mount_members import members, stop_members
from knarr.ctl.intercept.program import Program
from knarr.ctl.intercept.runtimes import Runtimes
from knarr.ctl.intercept.signals import Signals
from knarr.ctl.intercept.traffic import Traffic
from knarr.ctl.intercept.workloads import Workload
from knarr.ctl.lib.defaults import INTERCEPT_LOST_CODE
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing import cli
from knarr.linux import compat
from knarr.linux.paths import Held
from knarr.network.forwarded_ports import Port
from knarr.protos.knarr.pods_pb2 import InterceptResponse
from knarr.rpc.blocking_client import CallFailed, run_blocking

Replica = InterceptResponse.Replica

STOPPING_POLL_S = 0.02
PORTS_POLL_S = 0.05
REPLICAS_POLL_S = 0.5
NOTICE_AFTER_S = 2
GRACE_S = 10
"""How long the program may take to exit after SIGTERM."""


class Session:
    """One interception of a workload. It ends automatically when the current process exits."""

    def __init__(self, workload: Workload, runtimes: Runtimes, program: Program, is_under_dev: bool = False) -> None:
        """Create a session. ``is_under_dev`` is true if ``ctl dev`` started it."""
        self._workload = workload
        self._runtimes = runtimes
        self._program = program
        self._is_under_dev = is_under_dev
        self._selectors: list[dict[str, str]] = []

    def take_over(self, timeout_s: float, why_command: str) -> Replica:
        """Wait until all replicas have stopped their processes, and return the one that the local program replaces.

        After a timeout, the error suggests running ``why_command``. Raises CtlError, ApiError.
        """
        name = self._workload.name
        started_at = time.monotonic()
        listed_at = started_at
        is_announced = False
        self._selectors = self._workload.selectors()
        replicas = self._claim()
        self._workload.start()
        while not (replicas and all(replica.stand_in_pid for replica in replicas)):
            now = time.monotonic()
            if now - started_at > timeout_s:
                fail(f"{name} has no running container on this host after {timeout_s:g}s: see '{why_command}'")
            if now - started_at > NOTICE_AFTER_S and not is_announced:
                cli.echo(f"Waiting for the containers of {name} to {'stop' if replicas else 'be created'}", err=True)
                is_announced = True
            if now - listed_at > REPLICAS_POLL_S:
                self._selectors = self._workload.selectors()
                listed_at = now
                if not self._selectors and not self._workload.has_replicas():
                    fail(f"{name} no longer has a container")
            time.sleep(REPLICAS_POLL_S / 2 if is_announced else STOPPING_POLL_S)
            replicas = self._claim()
        return replicas[-1]  # during a rollout, the older ones are about to be deleted

    def _claim(self) -> list[Replica]:
        try:
            return run_blocking(self._runtimes.claim(self._selectors))
        except CallFailed as err:
            raise CtlError(f"cannot intercept {self._workload.name}: {err.details}") from err

    def run(self, replica: Replica, gets_traffic: Callable[[Port], bool], host_ports: Collection[int]) -> int:
        """Run the program in the place of a replica, and return the exit code for ``ctl``. Raises Failure, OSError."""
        with (
            Held(compat.pidfd_open(replica.stand_in_pid)) as stand_in,
            Held(compat.pidfd_open(self._program.pid)) as program,
        ):
            traffic = Traffic(self._program.namespace, replica.stand_in_pid, replica.is_host_network, gets_traffic)
            self._program.enter(replica)
            try:
                asyncio.run(self._serve(traffic, replica, stand_in, program, host_ports))
            finally:
                is_lost = _has_exited(stand_in)
                for number in (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1):
                    signal.signal(number, signal.SIG_IGN)
                stop_members(self._program.namespace, GRACE_S)
        code = self._program.wait()
        if is_lost:
            cli.echo(f"The program was stopped, because its container of {self._workload.name} was.", err=True)
            return INTERCEPT_LOST_CODE
        # Under 'ctl dev', the workload may have no image to start again.
        effect = "" if self._is_under_dev else f", so {self._workload.name} starts again"
        cli.echo(f"The program has exited with code {code}{effect}.", err=True)
        return code

    async def _serve(
        self, traffic: Traffic, primary: Replica, stand_in: int, program: int, host_ports: Collection[int]
    ) -> None:
        """Start the program, and route traffic until the program or its container exits, or ``ctl`` is told to stop."""
        loop = asyncio.get_running_loop()
        signals = Signals()
        loop.add_reader(stand_in, signals.stop.set)
        traffic.forward_to_host(host_ports)  # first, because a debugger connects as soon as the program starts
        self._program.start()
        async with background(
            _follow_ports(traffic), self._follow_replicas(traffic, primary), self._follow_program(program, signals)
        ):
            await signals.stop.wait()

    async def _follow_program(self, pidfd: int, signals: Signals) -> None:
        loop = asyncio.get_running_loop()
        has_exited = asyncio.Event()
        loop.add_reader(pidfd, has_exited.set)
        await has_exited.wait()
        loop.remove_reader(pidfd)
        # Ctrl-C ends a wrapper such as a shell script at once, while its child still cleans up.
        await asyncio.sleep(STOPPING_POLL_S)  # for the handler of that Ctrl-C
        interrupts = signals.interrupts
        deadline = time.monotonic() + GRACE_S
        while interrupts and interrupts == signals.interrupts and time.monotonic() < deadline:
            if not any(map(_is_in_own_group, members(self._program.namespace))):
                break
            await asyncio.sleep(PORTS_POLL_S)
        signals.stop.set()

    async def _follow_replicas(self, traffic: Traffic, primary: Replica) -> None:
        while True:
            with suppress(CtlError):  # the runtime is restarting, and its supervisors keep the lease meanwhile
                replicas = await in_thread(self._renew)
                traffic.set_replicas({replica.stand_in_pid for replica in replicas} - {0, primary.stand_in_pid})
            await asyncio.sleep(REPLICAS_POLL_S)

    def _renew(self) -> list[Replica]:
        with suppress(errors.ApiError, CtlError, OSError):  # the known replicas stay claimed
            self._selectors = self._workload.selectors()
        return self._claim()


async def _follow_ports(traffic: Traffic) -> None:
    while True:
        traffic.poll()
        await asyncio.sleep(PORTS_POLL_S)


def _has_exited(pidfd: int) -> bool:
    return bool(select.select([pidfd], [], [], 0)[0])


def _is_in_own_group(pid: int) -> bool:
    with suppress(ProcessLookupError):
        return os.getpgid(pid) == os.getpgrp()
    return False
