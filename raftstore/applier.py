"""Apply committed log entries to a member's data and membership, and respond to their proposers."""

import logging
from collections.abc import Sequence
from typing import Any

from knarr.protos.knarr import raft_pb2
from knarr.raftstore import command
from knarr.raftstore.command import Kind
from knarr.raftstore.errors import EtcdError
from knarr.raftstore.leaseclock import LeaseClock
from knarr.raftstore.membership import proposer_of
from knarr.raftstore.mvcc.store import Event
from knarr.raftstore.peer_tracker import PeerTracker
from knarr.raftstore.proposals import Proposals, Waiter
from knarr.raftstore.raft.confchange import ConfChange
from knarr.raftstore.raft.node import Node, Role
from knarr.raftstore.raft.types import Entry, EntryKind, MemberId
from knarr.raftstore.state_machine import StateMachine
from knarr.raftstore.watch import WatchHub

log = logging.getLogger(__name__)


class Applier:
    """Applies committed Raft entries to this member's state, and notifies watchers and waiting clients."""

    def __init__(
        self,
        identity: raft_pb2.Identity,
        node: Node,
        state_machine: StateMachine,
        proposals: Proposals,
        watches: WatchHub,
        leases: LeaseClock,
        peer_tracker: PeerTracker,
        election_timeout_s: float,
    ) -> None:
        self._cluster_id = identity.cluster_id
        self._id = identity.member_id
        self._node = node
        self._state_machine = state_machine
        self._proposals = proposals
        self._watches = watches
        self._leases = leases
        self._peer_tracker = peer_tracker
        self._election_timeout_s = election_timeout_s

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply a batch of entries. Watch events are published before the writers receive their responses."""
        events: list[Event] = []
        results: list[tuple[Waiter, Any]] = []
        for entry in entries:
            if not entry.data:
                self._state_machine.note_applied(entry.index, entry.term)
                self._on_term_started(entry.term)
                continue
            if entry.kind is EntryKind.CONF_CHANGE:
                waiter, outcome = self._apply_change(entry)
            else:
                waiter, outcome = self._apply_command(entry, events)
            if waiter is not None:
                results.append((waiter, outcome))
        if events:
            self._watches.publish(events)
        for waiter, outcome in results:
            waiter.callback(outcome)

    def _apply_command(self, entry: Entry, events: list[Event]) -> tuple[Waiter | None, Any]:
        waiter = self._proposals.take(command.id_of(entry.data))
        if waiter is not None and waiter.kind is not None:
            kind = waiter.kind
            request = waiter.request
            identity = waiter.caller
        else:
            kind, _, request, identity = command.decode(entry.data)
        outcome, new_events = self._state_machine.apply(entry.index, entry.term, kind, request, identity)
        events += new_events
        if isinstance(outcome, EtcdError):
            return waiter, outcome
        self._leases.note(kind, outcome, request)
        if kind is Kind.MEMBER_UPDATE:
            self._peer_tracker.use_members()
        if waiter is None:
            return None, outcome
        header = outcome.header
        header.cluster_id = self._cluster_id
        header.member_id = self._id
        header.raft_term = self._node.term
        return waiter, outcome

    def _on_term_started(self, term: int) -> None:
        """Handle the empty log entry that a new leader appends at the start of its term."""
        self._proposals.on_term_started(term)
        if self._node.role is Role.LEADER and term == self._node.term:
            self._leases.start(self._election_timeout_s)
            log.info("became leader", extra={"member": f"{self._id:x}", "term": term})

    def _apply_change(self, entry: Entry) -> tuple[Waiter | None, Any]:
        change = ConfChange.decode(entry.data)
        conf_state = self._node.apply_conf_change(entry)
        membership = self._state_machine.membership
        self._state_machine.note_applied(entry.index, entry.term)
        membership.apply_change(change, conf_state)
        log.info(
            "members changed",
            extra={"voters": _format_ids(conf_state.voters), "learners": _format_ids(conf_state.learners)},
        )
        self._peer_tracker.use_members()
        if self._id in membership.removed:
            self._peer_tracker.on_removed()
        return self._proposals.take(proposer_of(change.context)), membership.list()


def _format_ids(ids: frozenset[MemberId]) -> str:
    return " ".join(f"{id:x}" for id in sorted(ids))
