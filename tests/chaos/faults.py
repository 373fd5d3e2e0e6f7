"""The faults, their times and their lengths: a schedule made from a seed alone, and how each line of it is done."""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass

import grpc
from chaos.cluster import Cluster, Member

from protos.etcd import rpc_pb2 as pb

LEADER = -1
"""In a schedule: whoever leads when the fault begins."""
CLOCK_STEPS_S = (-3600, -5, 5, 3600)


@dataclass(frozen=True)
class Fault:
    """One line of a schedule."""

    kind: str
    targets: tuple[int, ...]
    after: float
    """When it begins, in seconds since the storm did."""
    seconds: float
    amount: int = 0


@dataclass(frozen=True)
class Storm:
    """Faults that overlap, and how long all is well after the last."""

    faults: list[Fault]
    calm: float


STATES = ["kill", "restart", "stop", "partition", "one-way", "loss", "slow link", "slow disk", "full disk", "clock"]
"""The faults that last for a time. A member that was ended by ``kill`` or ``restart`` comes back to all the others."""
CHANGES = ["replace", "learner", "move leader"]
"""The changes of the membership: done once, in whatever state the rest is."""
STORM_FAULTS_MAX = 4


def schedule(seed: int, size: int, seconds: float, kinds: list[str]) -> list[Storm]:
    """Storms for about so many seconds. Each kind comes once before any comes twice."""
    dice = random.Random(seed)
    storms: list[Storm] = []
    bag: list[str] = []
    while seconds > 0:
        faults = []
        for _ in range(dice.randint(1, STORM_FAULTS_MAX)):
            bag = bag or dice.sample(kinds, len(kinds))
            faults.append(_fault(bag.pop(), dice, size))
        storms.append(Storm(faults, calm=dice.uniform(0.5, 2.5)))
        seconds -= max(fault.after + fault.seconds for fault in faults) + storms[-1].calm
    return storms


def _fault(kind: str, dice: random.Random, size: int) -> Fault:
    many = dice.randint(1, size) if kind in ("kill", "stop", "clock", "slow disk") and dice.random() < 0.3 else 1
    targets = tuple(dice.sample(range(size), many)) if many > 1 or dice.random() < 0.5 else (LEADER,)
    amount = {
        "loss": dice.randint(5, 40),
        "slow link": dice.choice([64, 256]),
        "slow disk": dice.choice([10, 50]),
        "clock": dice.choice(CLOCK_STEPS_S),
    }.get(kind, 0)
    return Fault(kind, targets, dice.uniform(0, 3), dice.uniform(1, 5), amount)


class Faults:
    """Lets them happen. After each beginning and end, everything is made as the faults then in force want it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._in_force: list[tuple[Fault, list[int]]] = []
        self._replaced: int | None = None
        """The member that is being replaced, whose process is nobody else's business."""
        self._replacing = asyncio.Lock()
        self._changing = asyncio.Lock()

    async def suffer(self, fault: Fault, tell: Callable[[list[int]], None]) -> None:
        """Let it begin, ``tell`` whom it struck, and let it end. Raises TimeoutError for a change that was not done."""
        await asyncio.sleep(fault.after)
        leader = await self._cluster.leader() if LEADER in fault.targets else None
        struck = sorted({(leader or 0) if target == LEADER else target for target in fault.targets})
        tell(struck)
        if fault.kind == "move leader":
            await self._move_leader()
        elif fault.kind in CHANGES:
            await self._replace(struck[0], by_learner=fault.kind == "learner")
        else:
            self._in_force.append((fault, struck))
            await self._apply()
            await asyncio.sleep(fault.seconds)
            self._in_force.remove((fault, struck))
            await self._apply()

    async def _apply(self) -> None:
        async with self._changing:
            self._cluster.network.lose(self._losses())
            for number, member in enumerate(self._cluster.members):
                state = {fault.kind: fault.amount for fault, struck in self._in_force if number in struck}
                self._cluster.network.slow(number, state.get("slow link", 0))
                member.disk.slow(state.get("slow disk", 0))
                await asyncio.to_thread(member.disk.fill if "full disk" in state else member.disk.empty)
                member.step_clock(state.get("clock", 0))
                if number != self._replaced:
                    await asyncio.to_thread(_run, member, state)

    def _losses(self) -> dict[tuple[int, int], int]:
        """Percent of the packets from one member to another that are to be lost."""
        losses: dict[tuple[int, int], int] = {}
        for fault, struck in self._in_force:
            others = [n for n in range(len(self._cluster.members)) if n not in struck]
            into = [(other, target) for other in others for target in struck]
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
        """Remove a member and let an empty one join in its place, first as a learner perhaps. Raises TimeoutError."""
        async with self._replacing:  # one after another
            self._replaced = number
            try:
                await self._replace_process(number, by_learner)
            finally:
                self._replaced = None

    async def _replace_process(self, number: int, by_learner: bool) -> None:
        member = self._cluster.members[number]
        others = [n for n in range(len(self._cluster.members)) if n != number]
        async with asyncio.timeout(60):
            while (listed := await self._listed(others, member.peer_url)) is not None:
                await self._change(others, "MemberRemove", pb.MemberRemoveRequest(ID=listed.ID))
            await asyncio.to_thread(member.kill)
            await asyncio.to_thread(member.wipe)
            while (listed := await self._listed(others, member.peer_url)) is None:
                request = pb.MemberAddRequest(peerURLs=[member.peer_url], isLearner=by_learner)
                await self._change(others, "MemberAdd", request)
            member.id, member.initial_state = listed.ID, "existing"
            while await self._cluster.status(number) is None:
                if not member.is_running:  # it ends if it can ask nobody who belongs to the cluster
                    await asyncio.to_thread(member.start)
                await asyncio.sleep(0.2)
            while (listed := await self._listed(others, member.peer_url)) is not None and listed.isLearner:
                await self._change(others, "MemberPromote", pb.MemberPromoteRequest(ID=listed.ID))

    async def _listed(self, members: list[int], peer_url: str) -> pb.Member | None:
        """The member at that URL as a majority knows it; None if there is none."""
        while True:
            for number in members:
                try:
                    stubs = self._cluster.stubs(number)
                    await stubs.kv.Range(pb.RangeRequest(key=b"up to date"), timeout=2)
                    listed = await stubs.cluster.MemberList(pb.MemberListRequest(linearizable=True), timeout=2)
                except grpc.aio.AioRpcError:
                    continue
                return next((each for each in listed.members if peer_url in each.peerURLs), None)
            await asyncio.sleep(0.2)

    async def _change(self, members: list[int], method: str, request: object) -> None:
        """Ask once; whether it was done is seen in the list."""
        for number in members:
            try:
                await getattr(self._cluster.stubs(number).cluster, method)(request, timeout=5)
                return
            except grpc.aio.AioRpcError as error:
                if error.code() == grpc.StatusCode.UNIMPLEMENTED:
                    raise
                await asyncio.sleep(0.5)


def _run(member: Member, state: dict[str, int]) -> None:
    """Let the process run, stand still, or be gone."""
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
