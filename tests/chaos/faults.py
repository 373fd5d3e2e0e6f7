"""Fault schedules, derived from a seed alone, and the injection of each fault."""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass

import grpc
from chaos.cluster import Cluster, Member

from knarr.protos.etcd import rpc_pb2 as pb

LEADER = -1
"""As a target in a schedule: the member that is the leader when the fault begins."""
CLOCK_STEPS_S = (-3600, -5, 5, 3600)


@dataclass(frozen=True)
class Fault:
    """One entry of a schedule."""

    kind: str
    targets: tuple[int, ...]
    after: float
    """The start time, in seconds since the start of the storm."""
    seconds: float
    amount: int = 0


@dataclass(frozen=True)
class Storm:
    """Overlapping faults, and the length of the fault-free period after the last one."""

    faults: list[Fault]
    calm: float


STATES = ["kill", "restart", "stop", "partition", "one-way", "loss", "slow link", "slow disk", "full disk", "clock"]
"""Faults with a duration. A member stopped by ``kill`` or ``restart`` restarts while other faults are still active."""
CHANGES = ["replace", "learner", "move leader"]
"""Membership changes: performed once, regardless of the other active faults."""
STORM_FAULTS_MAX = 4


def schedule(seed: int, size: int, seconds: float, kinds: list[str]) -> list[Storm]:
    """Generate storms for about ``seconds``. Each kind of fault occurs once before any is repeated."""
    rng = random.Random(seed)
    storms: list[Storm] = []
    bag: list[str] = []
    while seconds > 0:
        faults = []
        for _ in range(rng.randint(1, STORM_FAULTS_MAX)):
            bag = bag or rng.sample(kinds, len(kinds))
            faults.append(_fault(bag.pop(), rng, size))
        storms.append(Storm(faults, calm=rng.uniform(0.5, 2.5)))
        seconds -= max(fault.after + fault.seconds for fault in faults) + storms[-1].calm
    return storms


def _fault(kind: str, rng: random.Random, size: int) -> Fault:
    count = rng.randint(1, size) if kind in ("kill", "stop", "clock", "slow disk") and rng.random() < 0.3 else 1
    targets = tuple(rng.sample(range(size), count)) if count > 1 or rng.random() < 0.5 else (LEADER,)
    amount = {
        "loss": rng.randint(5, 40),
        "slow link": rng.choice([64, 256]),
        "slow disk": rng.choice([10, 50]),
        "clock": rng.choice(CLOCK_STEPS_S),
    }.get(kind, 0)
    return Fault(kind, targets, rng.uniform(0, 3), rng.uniform(1, 5), amount)


class Faults:
    """Injects faults. Whenever a fault begins or ends, the cluster is reconciled with the set of active faults."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._in_force: list[tuple[Fault, list[int]]] = []
        self._replaced: int | None = None
        """The member that is being replaced. Other faults must not touch its process."""
        self._replacing = asyncio.Lock()
        self._changing = asyncio.Lock()

    async def inject(self, fault: Fault, log_fault: Callable[[list[int]], None]) -> None:
        """Inject a fault, pass its targets to ``log_fault``, then revert it. Raises TimeoutError."""
        await asyncio.sleep(fault.after)
        leader = await self._cluster.leader() if LEADER in fault.targets else None
        targets = sorted({(leader or 0) if target == LEADER else target for target in fault.targets})
        log_fault(targets)
        if fault.kind == "move leader":
            await self._move_leader()
        elif fault.kind in CHANGES:
            await self._replace(targets[0], by_learner=fault.kind == "learner")
        else:
            self._in_force.append((fault, targets))
            await self._apply()
            await asyncio.sleep(fault.seconds)
            self._in_force.remove((fault, targets))
            await self._apply()

    async def _apply(self) -> None:
        async with self._changing:
            self._cluster.network.lose(self._losses())
            for number, member in enumerate(self._cluster.members):
                state = {fault.kind: fault.amount for fault, targets in self._in_force if number in targets}
                self._cluster.network.slow(number, state.get("slow link", 0))
                member.disk.slow(state.get("slow disk", 0))
                await asyncio.to_thread(member.disk.fill if "full disk" in state else member.disk.empty)
                member.step_clock(state.get("clock", 0))
                if number != self._replaced:
                    await asyncio.to_thread(_run, member, state)

    def _losses(self) -> dict[tuple[int, int], int]:
        """Return the packet loss in percent, by sender and receiver."""
        losses: dict[tuple[int, int], int] = {}
        for fault, targets in self._in_force:
            others = [n for n in range(len(self._cluster.members)) if n not in targets]
            into = [(other, target) for other in others for target in targets]
            out = [(target, other) for other, target in into]
            pairs = {
                "partition": into + out,
                "one-way": into if fault.seconds > 3 else out,
                "loss": into + out,
            }.get(fault.kind, [])
            for pair in pairs:
                losses[pair] = max(losses.get(pair, 0), fault.amount or 100)
        return losses

    async def _move_leader(self) -> None:
        leader = await self._cluster.leader()
        if leader is None:
            return
        target = self._cluster.members[(leader + 1) % len(self._cluster.members)].id
        request = pb.MoveLeaderRequest(targetID=target)
        try:
            await self._cluster.stubs(leader).maintenance.MoveLeader(request, timeout=5)
        except grpc.aio.AioRpcError as error:
            if error.code() == grpc.StatusCode.UNIMPLEMENTED:
                raise

    async def _replace(self, number: int, by_learner: bool = False) -> None:
        """Replace a member with an empty one, which optionally joins as a learner. Raises TimeoutError."""
        async with self._replacing:  # one at a time
            self._replaced = number
            try:
                await self._replace_process(number, by_learner)
            finally:
                self._replaced = None

    async def _replace_process(self, number: int, by_learner: bool) -> None:
        member = self._cluster.members[number]
        others = [n for n in range(len(self._cluster.members)) if n != number]
        async with asyncio.timeout(60):
            while (entry := await self._listed(others, member.peer_url)) is not None:
                await self._change(others, "MemberRemove", pb.MemberRemoveRequest(ID=entry.ID))
            await asyncio.to_thread(member.kill)
            await asyncio.to_thread(member.wipe)
            while (entry := await self._listed(others, member.peer_url)) is None:
                request = pb.MemberAddRequest(peerURLs=[member.peer_url], isLearner=by_learner)
                await self._change(others, "MemberAdd", request)
            member.id = entry.ID
            member.initial_state = "existing"
            while await self._cluster.status(number) is None:
                if not member.is_running:  # it exits if it cannot reach any member of the cluster
                    await asyncio.to_thread(member.start)
                await asyncio.sleep(0.2)
            while (entry := await self._listed(others, member.peer_url)) is not None and entry.isLearner:
                await self._change(others, "MemberPromote", pb.MemberPromoteRequest(ID=entry.ID))

    async def _listed(self, members: list[int], peer_url: str) -> pb.Member | None:
        """Return the member with this URL according to a majority, or None if there is none."""
        while True:
            for number in members:
                try:
                    stubs = self._cluster.stubs(number)
                    await stubs.kv.Range(pb.RangeRequest(key=b"up to date"), timeout=2)
                    response = await stubs.cluster.MemberList(pb.MemberListRequest(linearizable=True), timeout=2)
                except grpc.aio.AioRpcError:
                    continue
                return next((member for member in response.members if peer_url in member.peerURLs), None)
            await asyncio.sleep(0.2)

    async def _change(self, members: list[int], method: str, request: object) -> None:
        """Request a membership change. The caller checks the member list for the outcome."""
        for number in members:
            try:
                await getattr(self._cluster.stubs(number).cluster, method)(request, timeout=5)
                return
            except grpc.aio.AioRpcError as error:
                if error.code() == grpc.StatusCode.UNIMPLEMENTED:
                    raise
                await asyncio.sleep(0.5)


def _run(member: Member, state: dict[str, int]) -> None:
    """Run, pause or stop the process, as the active faults require."""
    if "kill" in state:
        member.kill()
    elif "restart" in state:
        member.terminate()
    elif not member.is_running:
        member.start()
    elif "stop" in state:
        member.stop()
    else:
        member.cont()
