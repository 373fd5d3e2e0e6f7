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
        """``copy`` writes the database to a file, ``wake`` is ``Driver.notify``, and ``fail`` stops this member."""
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
        """Members that have contacted this one from peer URLs that its applied membership does not have yet."""
        self._received_snapshots: dict[int, Path] = {}
        """Files of received snapshots by index. Each is deleted once that index is applied, whether or not it was
        installed."""
        self.use_members()

    def use_members(self) -> None:
        """Connect to the members of the applied membership, and to discovered ones."""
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
        """Learn the peer URLs of a member that is not in the applied membership yet, or has moved.

        It may be the leader, added after everything that is applied here. Without its URLs this member could not
        respond, and a leader that gets no response sends no further entries. A member that has moved may be needed for
        the majority that records its new URLs.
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
        """Handle a completely received snapshot, durable in ``file``.

        ``received`` is the metadata read from the file itself.
        """
        if same := self._received_snapshots.get(received.index):
            same.unlink(missing_ok=True)
        self._received_snapshots[received.index] = file  # keep the others: one may be about to be installed
        self._node.step(MsgSnap(message.to, message.sender, message.term, received))
        self._notify()

    def take_snapshot(self, index: int) -> Path:
        """Return the file of a received snapshot, which the caller moves or deletes."""
        return self._received_snapshots.pop(index)

    def delete_old_snapshots(self) -> None:
        """Delete the files of received snapshots that are no longer needed."""
        for index in [index for index in self._received_snapshots if index <= self._state_machine.applied_index]:
            self._received_snapshots.pop(index).unlink(missing_ok=True)

    def _unreachable(self, id: MemberId) -> None:
        self._node.report_unreachable(id)
        self._notify()

    def report_snapshot(self, id: MemberId, arrived: bool) -> None:
        """A snapshot has arrived at a member, or has failed to."""
        self._node.report_snapshot(id, arrived)
        self._notify()

    def on_removed(self) -> None:
        """Stop this member, which was removed, after a delay.

        By then local callers that wait for the removal have their responses, and the other members know of it.
        """
        stop = MemberRemoved(REMOVED % self._id)
        asyncio.get_running_loop().call_later(self._config.election_timeout_ms / 1000, self._fail, stop)
