"""Store members as processes that can be killed and restarted, alone and in clusters."""

from collections.abc import Callable
from pathlib import Path

import grpc
from support.preloaded import Program
from support.waiting import until

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.etcd import rpc_pb2_grpc as rpc

DEADLINE_S = 60
"""Generous: the machine may be busy."""
PATIENT = ("--command-timeout", "20s", "--dial-timeout", "10s")
"""etcdctl's own patience is 5 and 2 seconds: a busy disk may take them."""


def program(bug: str = "") -> list[str]:
    """The command with which ``Program`` starts our store, optionally with a planted bug."""
    return ["etcd_planted", bug] if bug else ["raftstore"]


class Process:
    """A member that can be killed and restarted."""

    def __init__(self, cluster: Cluster, name: str, client: int, peer: int) -> None:
        self.name = name
        self.cluster = cluster
        self.directory = cluster.directory / name
        self.address = f"127.0.0.1:{client}"
        self.peer_url = f"{cluster.peer_scheme}://127.0.0.1:{peer}"
        self.process: Program | None = None

    def start(self, initial: str, state: str = "new", *flags: str, bug: str = "") -> None:
        url = f"http://{self.address}"
        command = program(bug) if bug else [*self.cluster.program]
        command += ["--name", self.name, "--data-dir", str(self.directory)]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url]
        command += ["--initial-cluster", initial, "--initial-cluster-state", state, *self.cluster.flags, *flags]
        with self.log_file.open("ab") as log:
            self.process = Program(command, stdout=log, stderr=log)

    @property
    def log_file(self) -> Path:
        return self.cluster.directory / f"{self.name}.log"

    @property
    def log(self) -> str:
        return self.log_file.read_text()

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def terminate(self) -> int:
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(DEADLINE_S)

    def status(self) -> pb.StatusResponse | None:
        """Return the member's status, or None if it does not respond."""
        try:
            with grpc.insecure_channel(self.address) as channel:
                return rpc.MaintenanceStub(channel).Status(pb.StatusRequest(), timeout=5)
        except grpc.RpcError:
            return None


class Cluster:
    """Members by name."""

    def __init__(
        self, directory: Path, free_port: Callable[[], int], *flags: str, peer_scheme: str = "http", bug: str = ""
    ) -> None:
        self.directory = directory
        self.program = program(bug)
        self.flags = flags
        self.peer_scheme = peer_scheme
        self._free_port = free_port
        self.members: dict[str, Process] = {}

    def add(self, name: str) -> Process:
        self.members[name] = Process(self, name, self._free_port(), self._free_port())
        return self.members[name]

    @property
    def initial(self) -> str:
        return ",".join(f"{name}={member.peer_url}" for name, member in self.members.items())

    @property
    def endpoints(self) -> str:
        return ",".join(member.address for member in self.members.values())

    def start(self, size: int = 3) -> None:
        for number in range(1, size + 1):
            self.add(f"m{number}")
        for member in self.members.values():
            member.start(self.initial)
        self.await_leader()

    def alive(self) -> list[Process]:
        return [member for member in self.members.values() if member.process and member.process.poll() is None]

    def leader(self) -> Process | None:
        for member in self.alive():
            status = member.status()
            if status is not None and status.leader == status.header.member_id:
                return member
        return None

    def await_leader(self) -> Process:
        """Return a leader on which all running members agree."""
        return until(self._agreed_leader, "all know one leader")

    def _agreed_leader(self) -> Process | None:
        statuses = {member.name: member.status() for member in self.alive()}
        if any(status is None for status in statuses.values()):
            return None
        leaders = {status.leader for status in statuses.values() if status}
        leading = [name for name, status in statuses.items() if status and status.leader == status.header.member_id]
        return self.members[leading[0]] if len(leaders) == 1 and len(leading) == 1 else None

    def follower(self) -> Process:
        leader = self.await_leader()
        return next(member for member in self.alive() if member is not leader)

    def stop(self) -> None:
        for member in self.alive():
            member.kill()

    def await_equal(self) -> None:
        """Wait until all running members have applied the same entries and their data hashes agree."""

        def equal() -> bool:
            hashes = set()
            for member in self.alive():
                with grpc.insecure_channel(member.address) as channel:
                    try:
                        response = rpc.MaintenanceStub(channel).HashKV(pb.HashKVRequest(), timeout=5)
                    except grpc.RpcError:
                        return False
                    hashes.add((response.hash, response.hash_revision))
            return len(hashes) == 1

        until(equal, "hashes agree")
