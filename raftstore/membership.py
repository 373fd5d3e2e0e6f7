"""The replicated list of cluster members, with their names, URLs and voting status.

Raft itself knows only the member IDs, in its ``ConfState``. This module stores that state together with the names and
URLs. A membership change is a log entry of kind CONF_CHANGE, whose context field carries the data that Raft ignores.
"""

import hashlib
from collections.abc import Iterable, Sequence
from struct import Struct

from knarr.protos.etcd.rpc_pb2 import Member, MemberListResponse, MemberUpdateRequest
from knarr.protos.knarr import raft_pb2
from knarr.raftstore.errors import MemberNotFound
from knarr.raftstore.mvcc.backend import Backend
from knarr.raftstore.raft.confchange import ChangeType, ConfChange
from knarr.raftstore.raft.types import ConfState, MemberId
from knarr.raftstore.raft.wire import decode_conf_state, encode_conf_state

FACT_CONF = b"cluster/conf"
_FACT_MEMBER = b"cluster/member/"
_FACT_REMOVED = b"cluster/removed/"
_ID = Struct("<Q")


def member_id(peer_urls: Iterable[str], token: str, now_s: int | None = None) -> MemberId:
    """Compute a member ID as etcd does. ``now_s`` is when the member was added, or None for an initial member."""
    text = "".join(sorted(peer_urls)) + token + ("" if now_s is None else str(now_s))
    return int.from_bytes(hashlib.sha1(text.encode()).digest()[:8], "big")


def cluster_id(members: Iterable[MemberId]) -> int:
    """The id of a cluster, computed from its initial members as in etcd."""
    return int.from_bytes(hashlib.sha1(b"".join(id.to_bytes(8, "big") for id in sorted(members))).digest()[:8], "big")


def encode_context(proposer: int, members: Sequence[Member] = ()) -> bytes:
    """Encode the context of a membership change: the proposal's id, and the added members with their URLs."""
    return _ID.pack(proposer) + MemberListResponse(members=members).SerializeToString()


def proposer_of(context: bytes) -> int:
    """Extract the proposal ID from a membership change's context. It is 0 for the entry that created the cluster."""
    return _ID.unpack_from(context)[0] if context else 0


def stored_conf_state(data: bytes | None) -> ConfState | None:
    """Decode the stored Raft configuration, or return None if none has been stored yet."""
    return None if data is None else decode_conf_state(raft_pb2.ConfState.FromString(data))


class Membership:
    """The cluster's members, keyed by ID. They change only when log entries are applied."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.reload()

    def reload(self) -> None:
        """Load the membership of the last checkpoint."""
        facts = self._backend.stored_facts(b"cluster/")
        self.conf_state = stored_conf_state(facts.get(FACT_CONF))
        members = [Member.FromString(value) for name, value in facts.items() if name.startswith(_FACT_MEMBER)]
        self.members: dict[MemberId, Member] = {member.ID: member for member in members}
        removed = (name for name in facts if name.startswith(_FACT_REMOVED))
        self.removed: set[MemberId] = {int(name.removeprefix(_FACT_REMOVED), 16) for name in removed}

    def begin(self, members: Iterable[Member]) -> None:
        """Set the initial members of a cluster restored from a snapshot."""
        first = list(members)
        for member in first:
            self._save(member)
        self._set_conf_state(ConfState(frozenset(member.ID for member in first)))

    def apply_change(self, change: ConfChange, conf_state: ConfState) -> None:
        """Apply a membership change. ``conf_state`` is the Raft configuration after the change."""
        for member in MemberListResponse.FromString(change.context[_ID.size :]).members:
            if member.ID not in self.removed:
                self._save(member)
        for type, id in change.changes:
            if type is ChangeType.REMOVE:
                self.members.pop(id, None)
                self.removed.add(id)
                self._backend.set_fact(_FACT_MEMBER + b"%016x" % id, b"")
                self._backend.set_fact(_FACT_REMOVED + b"%016x" % id, b"1")
        self._set_conf_state(conf_state)

    def update(self, request: MemberUpdateRequest) -> None:
        """Change the peer URLs of a member. Raises MemberNotFound."""
        member = self._copy_of(request.ID)
        member.peerURLs[:] = request.peerURLs
        self._save(member)

    def set_attributes(self, attributes: Member) -> None:
        """Set the name and client URLs that a member has published. Raises MemberNotFound."""
        member = self._copy_of(attributes.ID)
        member.name = attributes.name
        member.clientURLs[:] = attributes.clientURLs
        self._save(member)

    def get(self, id: MemberId) -> Member:
        """Return the member. Raises MemberNotFound."""
        if id not in self.members:
            raise MemberNotFound(f"there is no member {id:x}")
        return self.members[id]

    def list(self) -> list[Member]:
        """All members in the form sent to clients, sorted by id."""
        learners = self.conf_state.learners if self.conf_state else frozenset()
        members = []
        for id in sorted(self.members):
            member = Member()
            member.CopyFrom(self.members[id])
            member.isLearner = id in learners
            members.append(member)
        return members

    def _copy_of(self, id: MemberId) -> Member:
        member = Member()
        member.CopyFrom(self.get(id))
        return member

    def _save(self, member: Member) -> None:
        self.members[member.ID] = member
        self._backend.set_fact(_FACT_MEMBER + b"%016x" % member.ID, member.SerializeToString())

    def _set_conf_state(self, conf_state: ConfState) -> None:
        self.conf_state = conf_state
        self._backend.set_fact(FACT_CONF, encode_conf_state(conf_state).SerializeToString())
