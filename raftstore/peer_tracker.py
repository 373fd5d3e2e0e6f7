"""Track the other members of the cluster, and handle their messages, snapshots and connection events."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import IO

from knarr.protos.etcd import rpc_pb2 as pb
from knarr.protos.knarr import raft_pb2
from knarr.raftstore.config import Config
from knarr.raftstore.errors import MemberRemoved
from knarr.raftstore.logwriter import LogWriter
from knarr.raftstore.peers import LinkContext, Peers
from knarr.raftstore.raft.message import MsgSnap
from knarr.raftstore.raft.node import Node
from knarr.raftstore.raft.types import MemberId, Snapshot
from knarr.raftstore.raft.wire import decode
from knarr.raftstore.recovery import REMOVED, check_name
from knarr.raftstore.state_machine import StateMachine


class PeerTracker:
    """One member's view of the other members."""

    def __init__(
        self,
        config: Config,
        identity: raft_pb2.Identity,
        node: Node,
        state_machine: StateMachine,
        log: LogWriter,
        copy: Callable[[IO[bytes]], Awaitable[None]],
        wake: Callable[[], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        """Set up the links to the other members.

        ``copy`` writes the database to a file, ``wake`` wakes the Raft driver, and ``fail`` stops this member.
        """
        self._config = config
        self._id = identity.member_id
        self._node = node
        self._state_machine = state_machine
        self._log = log
        self._notify = wake
        self._fail = fail
        context = LinkContext(config, identity, self._unreachable, self.on_removed, self.report_snapshot, copy)
        self.peers = Peers(context)
        self._discovered: dict[MemberId, pb.Member] = {}
        """The members that have announced peer URLs which are not yet in this member's copy of the member list."""
        self._received_snapshots: dict[int, Path] = {}
        """The received snapshot files by log index. An unused file is deleted once its index has been applied."""
        self.use_members()

    def use_members(self) -> None:
        """Update the peer connections to match the member list, plus any members that have announced new URLs."""
        check_name(self._config, self._id, self._state_machine)  # again, since names may come from the log
        members = self._state_machine.membership.members
        removed = self._state_machine.membership.removed
        urls = {id: [*member.peerURLs] for id, member in members.items()}
        for id, member in list(self._discovered.items()):
            if id in removed or {*member.peerURLs} <= {*urls.get(id, ())}:
                del self._discovered[id]
            else:
                urls[id] = [*dict.fromkeys([*member.peerURLs, *urls.get(id, ())])]
        self.peers.use(pb.Member(ID=id, peerURLs=known) for id, known in urls.items())
        self._log.is_only_member = members.keys() == {self._id}

    def learn_urls(self, id: MemberId, urls: Sequence[str]) -> None:
        """Record the peer URLs that a new or moved member has announced, so that this member can reach it.

        Waiting for the log to deliver the URLs could deadlock. The new member may be the leader, which sends no more
        entries until it gets a response. A moved member may be needed for the quorum that commits its new URLs.
        """
        link = self.peers.links.get(id)
        if urls and (link is None or not {*urls} <= {*link.urls}):
            self._discovered[id] = pb.Member(ID=id, peerURLs=urls)
            self.use_members()

    def receive(self, messages: Iterable[raft_pb2.Message]) -> None:
        """Handle Raft messages from another member."""
        for message in messages:
            self._node.step(decode(message))
        self._notify()

    def receive_snapshot(self, message: raft_pb2.Message, received: Snapshot, file: Path) -> None:
        """Pass a snapshot to the Raft node, once it is completely received and synced to ``file``.

        ``received`` is the metadata that was read from the file.
        """
        if same := self._received_snapshots.get(received.index):
            same.unlink(missing_ok=True)
        self._received_snapshots[received.index] = file  # keep the others: one may be about to be installed
        self._node.step(MsgSnap(message.to, message.sender, message.term, received))
        self._notify()

    def take_snapshot(self, index: int) -> Path:
        """Return the path of a received snapshot. The caller must move or delete the file."""
        return self._received_snapshots.pop(index)

    def delete_old_snapshots(self) -> None:
        """Delete the files of received snapshots that are no longer needed."""
        for index in [index for index in self._received_snapshots if index <= self._state_machine.applied_index]:
            self._received_snapshots.pop(index).unlink(missing_ok=True)

    def _unreachable(self, id: MemberId) -> None:
        self._node.report_unreachable(id)
        self._notify()

    def report_snapshot(self, id: MemberId, arrived: bool) -> None:
        """Tell the Raft node whether a snapshot was delivered to a member."""
        self._node.report_snapshot(id, arrived)
        self._notify()

    def on_removed(self) -> None:
        """Schedule this member's shutdown after it was removed from the cluster.

        The delay leaves time to respond to the removal request, and for the other members to learn of the removal.
        """
        stop = MemberRemoved(REMOVED % self._id)
        asyncio.get_running_loop().call_later(self._config.election_timeout_ms / 1000, self._fail, stop)
