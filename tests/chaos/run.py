"""One run: start a cluster, inject scheduled faults under load, let the cluster settle, and check the history."""

import asyncio
import contextlib
import json
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import grpc
from chaos.check import violations
from chaos.cluster import KINDS, Cluster
from chaos.faults import CHANGES, STATES, Fault, Faults, schedule
from chaos.history import UNKNOWN, History
from chaos.load import EVERYTHING, Load

from knarr.protos.etcd import rpc_pb2 as pb

SETTLE_S = 60.0


@dataclass
class Report:
    """The events and the violations of a run."""

    title: str
    directory: Path
    happened: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    wrong: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        counts = ", ".join(f"{count} {what}" for what, count in sorted(self.counts.items()))
        lines = [self.title, *(f"  {line}" for line in self.happened), f"  {counts}"]
        if self.wrong:
            lines += [f"WRONG ({len(self.wrong)}), logs and history in {self.directory}:"]
            lines += [f"  - {sentence}" for sentence in self.wrong[:20]]
        return "\n".join(lines)


async def run(
    kind: str,
    size: int,
    seed: int,
    seconds: float,
    directory: Path,
    faults: list[str] | None = None,
    compacts: bool = True,
    checks_progress: bool = True,
    puts: int = 0,
) -> Report:
    """Run the schedule for ``seed`` on new members of ``kind``; their logs stay in ``directory``. Without ``faults``,
    all possible faults except clock jumps are injected. After the schedule, the load continues until ``puts`` puts
    have succeeded, because the number that succeed in a fixed time depends on the host."""
    defaults = [fault for fault in [*STATES, *CHANGES] if fault != "clock"]
    chosen = [fault for fault in faults or defaults if _possible(fault, kind, size)]
    members = replace(KINDS[kind], has_false_clock="clock" in chosen)
    report = Report(f"chaos on {size} x {kind}, seed {seed}, {seconds:g} s", directory)
    start = time.monotonic()
    async with Cluster(members, size, directory) as cluster:
        await cluster.wait_ready()
        if not cluster.members[0].disk.can_be_slow:
            chosen = [fault for fault in chosen if fault != "slow disk"]
        load = Load(cluster, seed, compacts=compacts, checks_progress=checks_progress)
        watching = asyncio.create_task(load.watch())
        writing = asyncio.create_task(load.write())
        injector = Faults(cluster)
        try:
            for storm in schedule(seed, size, seconds, chosen):
                async with asyncio.TaskGroup() as tasks:
                    for fault in storm.faults:
                        tasks.create_task(_inject(injector, fault, report, start))
                await asyncio.sleep(storm.calm)
            try:
                await _until(f"{puts} puts", lambda: _has_done(load.history, puts))
                load.stopping.set()
                await writing
                await _settle(cluster, load.history)
            except TimeoutError as error:
                report.wrong.append(f"after the faults: {error}")
        finally:
            for task in (writing, watching):
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task
    report.counts += _outcomes(load.history) + load.kept_house
    report.wrong += await asyncio.to_thread(violations, load.history)
    if report.wrong:
        (directory / "history.json").write_text(json.dumps(asdict(load.history), indent=1, default=str))
    return report


async def _inject(faults: Faults, fault: Fault, report: Report, began: float) -> None:
    """Inject a fault, and add it to the report."""

    def log_fault(targets: list[int]) -> None:
        names = " ".join(f"m{number}" for number in targets)
        at = time.monotonic() - began
        length = "" if fault.kind in CHANGES else f", {fault.seconds:.1f} s"
        report.happened.append(f"{at:6.1f} s  {fault.kind} {fault.amount or ''} {names}{length}")
        report.counts[fault.kind] += 1

    try:
        await faults.inject(fault, log_fault)
    except TimeoutError:
        report.wrong.append(f"{fault.kind} at {time.monotonic() - began:.1f} s was not done within its time")


def _possible(fault: str, kind: str, size: int) -> bool:
    if fault == "clock":
        return KINDS[kind].can_step_clocks
    return size > 1 or fault in ("kill", "restart", "stop", "slow disk", "full disk")


async def _settle(cluster: Cluster, history: History) -> None:
    """Wait until all members respond, leases expire, revisions match and watchers catch up, then read each member."""
    for number, member in enumerate(cluster.members):
        with contextlib.suppress(grpc.aio.AioRpcError):  # a full disk leaves etcd's alarm
            alarm = pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=member.id, alarm=pb.NOSPACE)
            await cluster.stubs(number).maintenance.Alarm(alarm, timeout=5)
    await cluster.wait_ready(SETTLE_S)
    await _until("leases to end", lambda: _no_leases(cluster))
    await _until("members to be at one revision", lambda: _at_one_revision(cluster))
    history.revision = (await _revisions(cluster)).pop()
    await _until(f"watchers to reach revision {history.revision}", lambda: _watchers_caught_up(history))
    for number, member in enumerate(cluster.members):
        stubs = cluster.stubs(number)
        hashed = await stubs.maintenance.HashKV(pb.HashKVRequest(revision=history.revision), timeout=10)
        history.hashes[member.name] = (hashed.hash, hashed.compact_revision, history.revision)
        data = await stubs.kv.Range(pb.RangeRequest(serializable=True, **EVERYTHING), timeout=10)
        history.final[member.name] = {kv.key.decode(): (kv.value.decode(), kv.mod_revision) for kv in data.kvs}


async def _until(what: str, condition: Callable[[], Awaitable[bool]]) -> None:
    """Wait for a condition. Raises TimeoutError with the description ``what``."""
    deadline = time.monotonic() + SETTLE_S
    while not await condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        await asyncio.sleep(0.2)


async def _no_leases(cluster: Cluster) -> bool:
    """Whether no key with a lease is left."""
    count = pb.RangeRequest(key=b"l/", range_end=b"l0", count_only=True)
    try:
        return (await cluster.stubs(0).kv.Range(count, timeout=5)).count == 0
    except grpc.aio.AioRpcError:
        return False


async def _at_one_revision(cluster: Cluster) -> bool:
    return len(await _revisions(cluster)) == 1


async def _has_done(history: History, puts: int) -> bool:
    return sum(op.kind == "put" and op.returned < UNKNOWN for op in history.ops) >= puts


async def _watchers_caught_up(history: History) -> bool:
    return all(segments[-1].next_revision > history.revision for segments in history.watchers.values())


async def _revisions(cluster: Cluster) -> set[int]:
    revisions = set()
    for number in range(len(cluster.members)):
        local = pb.RangeRequest(key=b"revision", serializable=True)
        try:
            revisions.add((await cluster.stubs(number).kv.Range(local, timeout=5)).header.revision)
        except grpc.aio.AioRpcError:
            revisions.add(-1 - number)
    return revisions


def _outcomes(history: History) -> Counter[str]:
    counts = Counter(f"{op.kind} {'failed' if op.returned == UNKNOWN else 'done'}" for op in history.ops)
    counts["leases"] = len(history.leases)
    counts["revisions"] = history.revision
    return counts
