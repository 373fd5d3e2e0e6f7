"""Members as real processes, knarr's or Debian's etcd, each with its own network namespace and disk."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import grpc
from chaos.disk import Disk
from chaos.network import Network
from support.programs import system_program

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc
from knarr.rpc.serving import open_channel

ETCD = system_program("etcd") or "etcd"
"""Not the etcd 3.5.1 of an activated .venv, whose members can diverge after a kill (etcd-io/etcd#13766)."""

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
READY_S = 60.0


@dataclass(frozen=True)
class Kind:
    """The program to run as a member."""

    name: str
    program: tuple[str, ...]
    uses_c_library: bool
    """Go programs get the time from the kernel directly, bypassing the C library that libfaketime intercepts."""
    has_false_clock: bool = False
    """Run under libfaketime. It slows a Python server considerably, so only runs with clock faults use it."""

    @property
    def can_step_clocks(self) -> bool:
        return self.uses_c_library and FAKETIME is not None


KINDS = {
    "knarr": Kind("knarr", (sys.executable, "-m", "knarr.raftstore", "--log-level", "info"), True),
    "knarr-lease-reads": Kind("knarr-lease-reads", (sys.executable, "-m", "knarr.raftstore", "--lease-reads"), True),
    "etcd": Kind("etcd", (ETCD, "--log-level", "warn", "--logger", "zap"), False),
}


class Stubs:
    """Every service of one member, over one connection."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.channel = channel
        self.kv = rpc.KVStub(channel)
        self.watch = rpc.WatchStub(channel)
        self.lease = rpc.LeaseStub(channel)
        self.cluster = rpc.ClusterStub(channel)
        self.maintenance = rpc.MaintenanceStub(channel)


class Member:
    """One slot of the cluster: a namespace, a disk, and a process while the member is running."""

    def __init__(self, number: int, kind: Kind, network: Network, directory: Path) -> None:
        self.number = number
        self.name = f"m{number}"
        self.host = network.address(number)
        self.client_url = f"http://{self.host}:2379"
        self.peer_url = f"http://{self.host}:2380"
        self.log = directory / f"{self.name}.log"
        self.disk = Disk(directory / f"{self.name}-disk", f"{network.bridge}-{self.name}")
        self.process: subprocess.Popen[bytes] | None = None
        self.id = 0
        """The member ID that the cluster assigned to this slot, or 0 until then."""
        self.initial_cluster = ""
        self.initial_state = "new"
        self._kind = kind
        self._network = network
        self._clock = directory / f"{self.name}.clock"
        self._clock.write_text("+0")

    @property
    def is_running(self) -> bool:
        """Whether the process is running."""
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Start the process with the existing data on the disk."""
        self._remove_clock_files()
        urls = ["--listen-client-urls", self.client_url, "--advertise-client-urls", self.client_url]
        peers = ["--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url]
        cluster = ["--initial-cluster", self.initial_cluster, "--initial-cluster-state", self.initial_state]
        command = [*self._kind.program, "--name", self.name, "--data-dir", str(self.disk.path / "data")]
        enter = []
        if self.disk.cgroup is not None:
            enter = ["sh", "-c", f'echo $$ >{self.disk.cgroup}/cgroup.procs && exec "$@"', "sh"]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*self._network.inside(self.number), *enter, *command, *urls, *peers, *cluster],
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env={**os.environ, **self._clock_environment()},
            )

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self._remove_clock_files()

    def terminate(self) -> None:
        """Send SIGTERM, then SIGKILL if the process does not exit in time."""
        if self.process is not None:
            self.process.terminate()
            self.cont()  # a stopped process handles no signal
            try:
                self.process.wait(20)
            except subprocess.TimeoutExpired:
                self.kill()

    def stop(self) -> None:
        """SIGSTOP."""
        if self.is_running:
            assert self.process is not None
            self.process.send_signal(signal.SIGSTOP)

    def cont(self) -> None:
        """SIGCONT."""
        if self.is_running:
            assert self.process is not None
            self.process.send_signal(signal.SIGCONT)

    def step_clock(self, seconds: int) -> None:
        """Immediately set the member's wall clock to ``seconds`` off the real time."""
        fresh = self._clock.with_suffix(".new")
        fresh.write_text(f"{seconds:+d}")
        fresh.replace(self._clock)

    def wipe(self) -> None:
        """Delete the member's data. The process must have exited."""
        shutil.rmtree(self.disk.path / "data", ignore_errors=True)

    def _remove_clock_files(self) -> None:
        """Remove the shared memory that libfaketime has created for the last process."""
        if self.process is not None and self._kind.has_false_clock:
            for name in ("faketime_shm", "sem.faketime_sem"):
                Path(f"/dev/shm/{name}_{self.process.pid}").unlink(missing_ok=True)

    def _clock_environment(self) -> dict[str, str]:
        if not self._kind.has_false_clock:
            return {}
        return {
            "LD_PRELOAD": str(FAKETIME),
            "FAKETIME_TIMESTAMP_FILE": str(self._clock),
            "FAKETIME_CACHE_DURATION": "1",  # seconds until a step is noticed
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_DONT_RESET": "1",
        }


class Cluster:
    """The members of a cluster, and queries about their state."""

    def __init__(self, kind: Kind, size: int, directory: Path) -> None:
        self.kind = kind
        self.network = Network(size)
        self.directory = directory
        self.members: list[Member] = []
        self._undo = ExitStack()
        self._stubs: dict[int, Stubs] = {}

    async def __aenter__(self) -> Cluster:
        with ExitStack() as undo:
            undo.enter_context(self.network)
            for number in range(self.network.size):
                member = Member(number, self.kind, self.network, self.directory)
                member.disk.mount()
                undo.callback(member.disk.unmount)
                undo.callback(member.kill)
                self.members.append(member)
            self._undo = undo.pop_all()
        initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            member.initial_cluster = initial_cluster
            member.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        for stubs in self._stubs.values():
            await stubs.channel.close()
        self._undo.close()

    def stubs(self, number: int) -> Stubs:
        """Return the stubs of a member, whether or not it is running."""
        if number not in self._stubs:
            self._stubs[number] = Stubs(open_channel(self.members[number].client_url))
        return self._stubs[number]

    async def status(self, number: int) -> pb.StatusResponse | None:
        """Return a member's status, or None if it does not respond within a second."""
        with contextlib.suppress(grpc.aio.AioRpcError):
            return await self.stubs(number).maintenance.Status(pb.StatusRequest(), timeout=1)
        return None

    async def leader(self) -> int | None:
        """The slot of the leader with the highest term, as the members see it now."""
        best = (0, None)
        for number in range(len(self.members)):
            status = await self.status(number)
            if status is not None and status.leader == status.header.member_id:
                best = max(best, (status.raftTerm, number), key=lambda pair: pair[0])
        return best[1]

    async def wait_ready(self, deadline_s: float = READY_S) -> None:
        """Wait until every member serves a linearizable read. Raises TimeoutError naming those that do not."""
        waiting = set(range(len(self.members)))
        read = pb.RangeRequest(key=b"ready")
        try:
            async with asyncio.timeout(deadline_s):
                while waiting:
                    for number in sorted(waiting):
                        with contextlib.suppress(grpc.aio.AioRpcError):
                            await self.stubs(number).kv.Range(read, timeout=2)
                            waiting.discard(number)
                    await asyncio.sleep(0.1)
        except TimeoutError:
            states = ", ".join(f"m{n}{'' if self.members[n].is_running else ' (not running)'}" for n in waiting)
            raise TimeoutError(f"not ready after {deadline_s:g} s: {states}") from None
        for number, member in enumerate(self.members):
            status = await self.status(number)
            if status is not None:
                member.id = status.header.member_id
