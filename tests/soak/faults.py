"""The faults of the machines, and their effects on the clients."""

import asyncio
import itertools
import random
import shutil
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from soak.load import Ledger, Times

from knarr.control.api.meta import condition_is
from knarr.control.client import Client, errors
from knarr.ctl.lab.cluster import Cluster
from knarr.ctl.lab.lab import Lab
from knarr.ctl.lib.directories import remove_tree
from knarr.protos.k8s import core_v1_pb2 as core

LASTS_S = {
    "pause": (20.0, 60.0),
    "kill": (50.0, 70.0),
    "drain": (10.0, 20.0),
    "cut": (20.0, 60.0),
    "cut one way": (20.0, 60.0),
    "fill": (20.0, 60.0),
    "replace": (20.0, 60.0),
}
"""All faults and their durations. After 40 s, a silent node is considered unreachable, and its pods are replaced."""
SMALL, DISK = "c", "size=1g"
"""The machine whose disk can be filled, and the option for its size. The disk is in memory."""
VICTIMS = {"kill": "bc", "replace": "bc", "fill": SMALL}
"""The possible targets of faults that exclude some machines. The processes on machine a live as long as the run."""
PEACE_S = 15.0
RECOVERY_S = 240.0
LEADER = 0.5
"""The probability of deliberately targeting the machine with the store's leader."""


@dataclass(frozen=True)
class Fault:
    """One fault: when it began, when it was over, and when all nodes were Ready again."""

    what: str
    machine: str
    led: bool
    """Whether the machine had the leader of the store."""
    began: float
    ended: float
    recovered: float


HEADER = ("FAULT", "TIMES", "NO WRITE FOR", "REQUESTS FAILED", "NO ANSWER FOR", "WHOLE AGAIN AFTER")


def rows(happened: Iterable[Fault], ledger: Ledger) -> Iterator[tuple[str, ...]]:
    """Yield the worst impact on clients for each kind of fault."""
    kinds = defaultdict[str, list[Fault]](list)
    for fault in happened:
        kinds[fault.what + (", the leader" if fault.led else "")].append(fault)
    for kind, faults in sorted(kinds.items()):
        outcomes = [
            good for at, good in ledger.requests if any(fault.began <= at <= fault.recovered for fault in faults)
        ]
        yield (
            kind,
            str(len(faults)),
            f"{max(longest_gap(ledger.writes, fault.began, fault.recovered) for fault in faults):.1f}",
            f"{outcomes.count(False)} of {len(outcomes)}",
            f"{max(longest_gap(ledger.requests, fault.began, fault.recovered) for fault in faults):.1f}",
            f"{max(fault.recovered - fault.ended for fault in faults):.0f}",
        )


@contextmanager
def with_small_disk() -> Iterator[Cluster]:
    """A cluster on three machines, of which ``SMALL`` has a disk of its own."""
    cluster = Cluster(machines=3)
    lab = Lab(cluster.state_dir)
    disk = cluster.state_dir / SMALL
    with ExitStack() as stack:
        stack.callback(cluster.close)
        lab.start(cluster.machines)
        lab.kill(SMALL)  # a machine sees only the mounts from before its start
        subprocess.run(["mount", "-t", "tmpfs", "-o", DISK, "disk", disk], check=True)
        stack.callback(subprocess.run, ["umount", disk], check=True)
        stack.callback(lab.kill, SMALL)
        cluster.up()
        yield cluster


def _resize(cluster: Cluster, option: str) -> None:
    subprocess.run(["mount", "-o", f"remount,{option}", cluster.state_dir / SMALL], check=True)


def longest_gap(times: Times | Iterable[tuple[float, bool]], begin: float, end: float) -> float:
    """The longest time without a success that overlaps the period."""
    good = [at for at, worked in times if worked]
    gaps = [later - earlier for earlier, later in itertools.pairwise(good) if later > begin and earlier < end]
    return max(gaps, default=0.0)


async def inject_faults(
    cluster: Cluster, client: Client, ledger: Ledger, chance: random.Random, until: float, kinds: Sequence[str]
) -> list[Fault]:
    """Inject one fault after another, until the run ends or the cluster fails to recover."""
    injected: list[Fault] = []
    remaining: list[str] = []
    while time.monotonic() < until:
        remaining = remaining or chance.sample(kinds, len(kinds))
        what = remaining.pop()
        leading = await asyncio.to_thread(leader, cluster)
        victims = VICTIMS.get(what, "abc")
        machine = leading if leading and leading in victims and chance.random() < LEADER else chance.choice(victims)
        led = leading == machine
        began = time.monotonic()
        await asyncio.to_thread(_begin, cluster, what, machine)
        await asyncio.sleep(chance.uniform(*LASTS_S[what]))
        ended = time.monotonic()
        await asyncio.to_thread(_end, cluster, what, machine)
        try:
            await wait_for_nodes(client)
        except TimeoutError:
            ledger.wrong.append(f"the cluster has not recovered {RECOVERY_S:.0f} s after: {what} {machine}")
            return injected
        injected.append(Fault(what, machine, led, began, ended, time.monotonic()))
        print(
            f"{what} {machine}: {ended - began:.0f} s, recovered after {injected[-1].recovered - ended:.0f} s",
            flush=True,
        )
        await asyncio.sleep(PEACE_S)
    return injected


def leader(cluster: Cluster) -> str:
    """The machine with the leader of the store."""
    rows = cluster.run("status").stdout.splitlines()
    return next((line.split()[1] for line in rows if " leader " in line), "")


def _begin(cluster: Cluster, what: str, machine: str) -> None:
    if what == "drain":
        cluster.ctl("drain", machine, "--ignore-daemonsets", "--force", "--delete-emptydir-data")
    elif what.startswith("cut"):
        cluster.cut(machine, one_way=what == "cut one way")
    elif what == "fill":
        _resize(cluster, f"size={shutil.disk_usage(cluster.state_dir / SMALL).used + (8 << 20)}")
        with suppress(OSError), (cluster.state_dir / SMALL / "filler").open("wb", buffering=0) as filler:
            while True:
                filler.write(bytes(4096))
    elif what == "replace":
        cluster.kill(machine)
        remove_tree(cluster.state_dir / machine / "state")
    else:
        getattr(cluster, what)(machine)


def _end(cluster: Cluster, what: str, machine: str) -> None:
    if what == "drain":
        cluster.ctl("uncordon", machine)
    elif what.startswith("cut"):
        cluster.heal()
    elif what == "fill":
        (cluster.state_dir / SMALL / "filler").unlink()
        _resize(cluster, DISK)
    elif what == "replace":
        cluster.ctl("delete", "node", machine)
        cluster.up()  # the empty machine starts, and joins
    else:
        {"kill": cluster.start, "pause": cluster.resume}[what](machine)


async def wait_for_nodes(client: Client) -> None:
    """Wait until all nodes are Ready."""
    async with asyncio.timeout(RECOVERY_S):
        while True:
            try:
                nodes = (await client.list(core.Node)).items
                if all(condition_is(node.status.conditions, "Ready") for node in nodes):
                    return
            except errors.ApiError:
                pass
            await asyncio.sleep(0.5)
