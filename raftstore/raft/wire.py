"""Converts Raft messages to and from their protobuf form (``protos/knarr/raft.proto``)."""

from collections.abc import Callable
from typing import Any

from knarr.protos.knarr import raft_pb2 as pb
from knarr.raftstore.raft.message import (
    Message,
    MsgApp,
    MsgAppResp,
    MsgHeartbeat,
    MsgHeartbeatResp,
    MsgProp,
    MsgReadIndex,
    MsgReadIndexResp,
    MsgSnap,
    MsgTimeoutNow,
    MsgVote,
    MsgVoteResp,
)
from knarr.raftstore.raft.types import ConfState, Entry, EntryKind, Snapshot


def encode(m: Message) -> pb.Message:
    """Convert a Raft message to protobuf."""
    wire = pb.Message()
    encode_into(wire, m)
    return wire


def encode_into(wire: pb.Message, m: Message) -> None:
    """Like ``encode``, but fill an existing empty protobuf message, such as one inside a request. This saves a copy."""
    wire.to = m.to
    wire.sender = m.sender
    wire.term = m.term
    name, fill = _ENCODERS[type(m)]
    body = getattr(wire, name)
    body.SetInParent()  # marks the body as present even if all its fields have default values
    fill(body, m)


def decode(wire: pb.Message) -> Message:
    """Convert a protobuf message to a Raft message. Raises ValueError if its body is missing or unknown."""
    name = wire.WhichOneof("body")
    if name is None:
        raise ValueError("a message without a body, or with an unknown one")
    cls, arguments = _DECODERS[name]
    message: Message = cls(wire.to, wire.sender, wire.term, *arguments(getattr(wire, name)))
    return message


def encode_conf_state(conf: ConfState) -> pb.ConfState:
    """Convert the membership to protobuf, for messages and for the state machine's records."""
    return pb.ConfState(
        voters=sorted(conf.voters),
        learners=sorted(conf.learners),
        outgoing=sorted(conf.outgoing),
        learners_next=sorted(conf.learners_next),
        auto_leave=conf.auto_leave,
    )


def decode_conf_state(wire: pb.ConfState) -> ConfState:
    """Convert a protobuf ConfState to the Raft membership type."""
    return ConfState(
        frozenset(wire.voters),
        frozenset(wire.learners),
        frozenset(wire.outgoing),
        frozenset(wire.learners_next),
        wire.auto_leave,
    )


def _encode_append(wire: pb.Append, m: MsgApp) -> None:
    wire.prev_index = m.prev_index
    wire.prev_term = m.prev_term
    wire.commit = m.commit
    wire.silent = m.silent
    add = wire.entries.add
    for entry in m.entries:
        add(term=entry.term, data=entry.data, kind=entry.kind)


def _decode_append(wire: pb.Append) -> tuple[Any, ...]:
    numbered = enumerate(wire.entries, wire.prev_index + 1)
    entries = [Entry(index, entry.term, entry.data, EntryKind(entry.kind)) for index, entry in numbered]
    return wire.prev_index, wire.prev_term, entries, wire.commit, wire.silent


def _encode_snapshot(wire: pb.Snapshot, m: MsgSnap) -> None:
    wire.index, wire.term = m.snapshot.index, m.snapshot.term
    wire.conf_state.CopyFrom(encode_conf_state(m.snapshot.conf_state))


def _decode_snapshot(wire: pb.Snapshot) -> tuple[Any, ...]:
    return (Snapshot(wire.index, wire.term, decode_conf_state(wire.conf_state)),)


def _encode_proposals(wire: pb.Proposals, m: MsgProp) -> None:
    for data, kind in m.proposals:
        wire.entries.add(data=data, kind=kind)


def _decode_proposals(wire: pb.Proposals) -> tuple[Any, ...]:
    return ([(entry.data, EntryKind(entry.kind)) for entry in wire.entries],)


def _plain(*fields: str) -> tuple[Callable[[Any, Any], None], Callable[[Any], tuple[Any, ...]]]:
    """Return an encoder and a decoder that copy ``fields`` by name. List the fields in constructor order."""

    def fill(wire: Any, m: Any) -> None:
        for name in fields:
            setattr(wire, name, getattr(m, name))

    return fill, lambda wire: tuple([getattr(wire, name) for name in fields])


_TABLE: list[tuple[type[Any], str, tuple[Callable[[Any, Any], None], Callable[[Any], tuple[Any, ...]]]]] = [
    (MsgVote, "vote", _plain("last_index", "last_term", "pre", "transfer")),
    (MsgVoteResp, "vote_response", _plain("granted", "pre", "commit", "commit_term")),
    (MsgApp, "append", (_encode_append, _decode_append)),
    (MsgAppResp, "append_response", _plain("index", "rejected", "hint_index", "hint_term")),
    (MsgHeartbeat, "heartbeat", _plain("commit", "round")),
    (MsgHeartbeatResp, "heartbeat_response", _plain("round")),
    (MsgSnap, "snapshot", (_encode_snapshot, _decode_snapshot)),
    (MsgTimeoutNow, "timeout_now", _plain()),
    (MsgProp, "proposals", (_encode_proposals, _decode_proposals)),
    (MsgReadIndex, "read_index", _plain("context")),
    (MsgReadIndexResp, "read_index_response", _plain("context", "index")),
]

_ENCODERS = {cls: (name, codec[0]) for cls, name, codec in _TABLE}
_DECODERS = {name: (cls, codec[1]) for cls, name, codec in _TABLE}
