"""Runs our store with a planted bug, to check that the tests notice it: ``python etcd_planted.py BUG FLAGS``.

Some entries instead trigger a situation that is otherwise rare. ``BUG+BUG`` plants several.

Each bug is a plausible mistake, and etcd once had most of them. The mutations of the consensus core are in
``tests/sim/raft/mutations.py``.
"""

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.raftstore import __main__, limits, state_machine
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError, LeaseNotFound
from knarr.raftstore.identity import CLUSTER
from knarr.raftstore.lease import Lessor
from knarr.raftstore.leaseclock import LeaseClock
from knarr.raftstore.member import Member
from knarr.raftstore.mvcc import index
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.mvcc.store import Store
from knarr.raftstore.server.watch import WatchStream
from knarr.raftstore.state_machine import StateMachine
from knarr.raftstore.watch import Watcher, WatchHub


def drop_tombstones(revs: list[Any], at: int) -> int:
    """Compacts a deletion at exactly the compaction revision, from which clients may still watch."""
    newest = index.bisect_left(revs, index.pack(at + 1)) - 1
    return newest + 1 if newest >= 0 and index.is_tombstone(revs[newest]) else max(newest, 0)


_catch_up = WatchHub.catch_up


def skip_what_is_compacted(hub: WatchHub, watcher: Watcher) -> None:
    """Resumes a watch after a compaction as if no events were missed."""
    watcher.next_revision = max(watcher.next_revision, hub._store.compact_revision)
    _catch_up(hub, watcher)


_add = WatchHub.add


def resume_at_the_present(hub: WatchHub, watcher: Watcher) -> None:
    """Treats a resumed watcher as a new one."""
    watcher.next_revision = hub._store.revision + 1
    _add(hub, watcher)


def resume_one_too_early(hub: WatchHub, watcher: Watcher) -> None:
    """Counts from the last revision that was delivered."""
    if watcher.next_revision > 2:
        watcher.next_revision -= 1
    _add(hub, watcher)


async def report_progress_despite_lag(stream: WatchStream) -> None:
    """Reports the store's current revision to watchers that are still catching up."""
    while True:
        await asyncio.sleep(stream._member.config.watch_progress_notify_interval_s)
        for watcher in stream._watchers.values():
            stream._respond(pb.WatchResponse(watch_id=watcher.id))


def keep_the_revision(store: Store, revisions: int) -> None:
    """Restores a snapshot unchanged, at a revision older than those that clients have seen."""


_reload = Lessor.reload


def forget_leases(lessor: Lessor) -> None:
    """Does not reload leases."""
    lessor.leases = {}
    lessor._lease_of = {}


def forget_keys_of_leases(lessor: Lessor) -> None:
    """Reloads leases, but not the keys attached to them."""
    _reload(lessor)
    for lease in lessor.leases.values():
        lease.keys.clear()
    lessor._lease_of.clear()


_before_checkpoint = StateMachine.before_checkpoint


def apply_twice(state: StateMachine) -> None:
    """Stores the applied index separately from, and slightly before, the data that it covers."""
    _before_checkpoint(state)
    if state.applied_index > 3:
        state.backend.set_fact(state_machine.FACT_APPLIED, b"%d %d" % (state.applied_index - 1, state.applied_term))


def skip_one(state: StateMachine) -> None:
    """Stores the applied index before the entry is applied."""
    _before_checkpoint(state)
    state.backend.set_fact(state_machine.FACT_APPLIED, b"%d %d" % (state.applied_index + 1, state.applied_term))


def keep_the_clock(clock: LeaseClock) -> None:
    """Keeps timing leases after losing leadership, and has the new leader revoke those expired by its own clock."""


async def forward_revocations(member: Member, kind: Kind, request: Any) -> Any:
    """Revokes an expired lease with an ordinary proposal, which is eventually forwarded to a new leader."""
    while True:
        try:
            async with asyncio.timeout(1):  # data sent on a dead connection would time out after 7 s
                return await member.propose(kind, request, CLUSTER)
        except LeaseNotFound:
            raise
        except EtcdError, TimeoutError:
            await asyncio.sleep(0.1)


def leave_watchers(hub: WatchHub, revision: int) -> None:
    """Continues after a snapshot as if watchers had been sent the changes in it."""


_replace = Backend.replace


def die_before_install(backend: Backend, file: Path) -> None:
    """Loses power after receiving a snapshot."""
    os._exit(9)


def die_after_install(backend: Backend, file: Path) -> None:
    """Loses power with the snapshot's database in place, but the old log."""
    _replace(backend, file)
    os._exit(9)


_revoke = LeaseClock._revoke


async def keep_unused_leases(clock: LeaseClock, id: int) -> None:
    """Revokes an expired lease only once it has a key, so that a test has unlimited time to attach one."""
    if (lease := clock._lessor.leases.get(id)) and not lease.keys:
        clock._deadlines.postpone(id, 0.1, asyncio.get_running_loop().time())
    else:
        await _revoke(clock, id)


BUGS: dict[str, list[tuple[Any, str, Any]]] = {
    "tombstones go": [(index, "_first_needed", drop_tombstones)],
    "skip what is compacted": [(WatchHub, "catch_up", skip_what_is_compacted)],
    "resume at the present": [(WatchHub, "add", resume_at_the_present)],
    "resume one too early": [(WatchHub, "add", resume_one_too_early)],
    "progress whatever lags": [(WatchStream, "_notify_progress", report_progress_despite_lag)],
    "keep the revision": [(Store, "jump", keep_the_revision)],
    "forget leases": [(Lessor, "reload", forget_leases)],
    "forget keys of leases": [(Lessor, "reload", forget_keys_of_leases)],
    "apply twice": [(StateMachine, "before_checkpoint", apply_twice)],
    "skip one": [(StateMachine, "before_checkpoint", skip_one)],
    "keep unused leases": [(LeaseClock, "_revoke", keep_unused_leases)],
    "short log": [(limits, "CATCH_UP_ENTRIES", 50)],
    "leave watchers": [(WatchHub, "resync", leave_watchers)],
    "die before install": [(Backend, "replace", die_before_install)],
    "die after install": [(Backend, "replace", die_after_install)],
    "old leader revokes": [
        (LeaseClock, "stop", keep_the_clock),
        (Member, "propose_locally", forward_revocations),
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
