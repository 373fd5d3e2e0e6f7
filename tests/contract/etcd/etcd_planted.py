"""Our store with one bug: ``python etcd_planted.py BUG FLAGS``. To see that the tests of etcd's record notice.

Or with what brings a case about that is rare otherwise; ``BUG+BUG`` plants several.

Each is what somebody could write in good faith, and most are what etcd once did. ``tests/sim/mutations.py`` has those
of the consensus core.
"""

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

from protos.etcd import rpc_pb2 as pb
from raftstore import __main__, limits, state_machine
from raftstore.command import Kind
from raftstore.errors import EtcdError, LeaseNotFound
from raftstore.identity import CLUSTER
from raftstore.lease import Lessor
from raftstore.leaseclock import LeaseClock
from raftstore.member import Member
from raftstore.mvcc import index
from raftstore.mvcc.backend import Backend
from raftstore.mvcc.store import Store
from raftstore.server.watch import WatchStream
from raftstore.state_machine import StateMachine
from raftstore.watch import Watcher, WatchHub


def tombstones_go(revs: list[Any], at: int) -> int:
    """Compacts a deletion at the very revision of the compaction, from which one may still watch."""
    newest = index.bisect_left(revs, index.pack(at + 1)) - 1
    return newest + 1 if newest >= 0 and index.is_tombstone(revs[newest]) else max(newest, 0)


_catch_up = WatchHub.catch_up


def skip_what_is_compacted(hub: WatchHub, watcher: Watcher) -> None:
    """Goes on behind a compaction as if nothing was missed."""
    watcher.next_revision = max(watcher.next_revision, hub._store.compact_revision)
    _catch_up(hub, watcher)


_add = WatchHub.add


def resume_at_the_present(hub: WatchHub, watcher: Watcher) -> None:
    """Takes a watcher that comes back for a new one."""
    watcher.next_revision = hub._store.revision + 1
    _add(hub, watcher)


def resume_one_too_early(hub: WatchHub, watcher: Watcher) -> None:
    """Counts from the last revision that was delivered."""
    if watcher.next_revision > 2:
        watcher.next_revision -= 1
    _add(hub, watcher)


async def progress_whatever_lags(stream: WatchStream) -> None:
    """Tells watchers that are still being replayed to how far the store is."""
    while True:
        await asyncio.sleep(stream._member.config.watch_progress_notify_interval_s)
        for watcher in stream._watchers.values():
            stream._respond(pb.WatchResponse(watch_id=watcher.id))


def keep_the_revision(store: Store, revisions: int) -> None:
    """Restores a snapshot as it is, at a revision that clients have seen pass."""


_reload = Lessor.reload


def forget_leases(lessor: Lessor) -> None:
    """Does not read the leases back."""
    lessor.leases, lessor._lease_of = {}, {}


def forget_keys_of_leases(lessor: Lessor) -> None:
    """Reads the leases back, but not which keys go with them."""
    _reload(lessor)
    for lease in lessor.leases.values():
        lease.keys.clear()
    lessor._lease_of.clear()


_before_checkpoint = StateMachine.before_checkpoint


def apply_twice(state: StateMachine) -> None:
    """Stores the applied index apart from, and a little before, what it is the index of."""
    _before_checkpoint(state)
    if state.applied_index > 3:
        state.backend.set_fact(state_machine.FACT_APPLIED, b"%d %d" % (state.applied_index - 1, state.applied_term))


def skip_one(state: StateMachine) -> None:
    """Stores the applied index before the entry is."""
    _before_checkpoint(state)
    state.backend.set_fact(state_machine.FACT_APPLIED, b"%d %d" % (state.applied_index + 1, state.applied_term))


def keep_the_clock(clock: LeaseClock) -> None:
    """Goes on timing leases when another leads: what is over by its own clock it has revoked, by whoever leads."""


async def revoke_through_anybody(member: Member, kind: Kind, request: Any) -> Any:
    """Has an expired lease revoked by an ordinary proposal, which finds its way to a new leader in the end."""
    while True:
        try:
            async with asyncio.timeout(1):  # data sent into a dead connection would be given up after 7 s
                return await member.propose(kind, request, CLUSTER)
        except LeaseNotFound:
            raise
        except (EtcdError, TimeoutError):
            await asyncio.sleep(0.1)


def leave_watchers(hub: WatchHub, revision: int) -> None:
    """Goes on after a snapshot as if watchers had been told what it brought."""


_replace = Backend.replace


def die_before_install(backend: Backend, file: Path) -> None:
    """Loses power with a snapshot received."""
    os._exit(9)


def die_after_install(backend: Backend, file: Path) -> None:
    """Loses power with the snapshot's database in place, but the old log."""
    _replace(backend, file)
    os._exit(9)


BUGS: dict[str, list[tuple[Any, str, Any]]] = {
    "tombstones go": [(index, "_first_needed", tombstones_go)],
    "skip what is compacted": [(WatchHub, "catch_up", skip_what_is_compacted)],
    "resume at the present": [(WatchHub, "add", resume_at_the_present)],
    "resume one too early": [(WatchHub, "add", resume_one_too_early)],
    "progress whatever lags": [(WatchStream, "_notify_progress", progress_whatever_lags)],
    "keep the revision": [(Store, "jump", keep_the_revision)],
    "forget leases": [(Lessor, "reload", forget_leases)],
    "forget keys of leases": [(Lessor, "reload", forget_keys_of_leases)],
    "apply twice": [(StateMachine, "before_checkpoint", apply_twice)],
    "skip one": [(StateMachine, "before_checkpoint", skip_one)],
    "short log": [(limits, "CATCH_UP_ENTRIES", 50)],
    "leave watchers": [(WatchHub, "resync", leave_watchers)],
    "die before install": [(Backend, "replace", die_before_install)],
    "die after install": [(Backend, "replace", die_after_install)],
    "old leader revokes": [
        (LeaseClock, "stop", keep_the_clock),
        (Member, "propose_here", revoke_through_anybody),
    ],
}


def plant(bugs: str) -> None:
    """For the rest of this process."""
    for bug in bugs.split("+"):
        for owner, name, replacement in BUGS[bug]:
            if not hasattr(owner, name):
                raise LookupError(f"{owner} has no {name} any more: plant {bug!r} elsewhere")
            setattr(owner, name, replacement)


if __name__ == "__main__":
    plant(sys.argv.pop(1))
    __main__.main()
