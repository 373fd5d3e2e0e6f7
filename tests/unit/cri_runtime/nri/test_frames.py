"""NRI framing: messages decode the same however they are split, and any bytes yield messages or an error."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.nri.frames import (
    INNER,
    MESSAGE_MAX,
    OUTER,
    PLUGIN,
    RUNTIME,
    Decoder,
    FrameError,
    Message,
    encode,
)

messages = st.builds(
    Message,
    st.sampled_from([PLUGIN, RUNTIME]),
    st.integers(0, 2**32 - 1),
    st.integers(0, 255),
    st.binary(max_size=200),
)


@pytest.mark.slow
@given(st.lists(messages, max_size=8), st.data())
def test_messages_round_trip_however_they_are_split(sent: list[Message], data: st.DataObject) -> None:
    decoder = Decoder()
    decoded = []
    stream = b"".join(map(encode, sent))
    while stream:
        size = data.draw(st.integers(1, len(stream)))
        decoded += decoder.feed(stream[:size])
        stream = stream[size:]
    assert decoded == sent


@given(messages, st.data())
def test_a_message_may_come_in_several_frames(message: Message, data: st.DataObject) -> None:
    inner = encode(message)[OUTER.size :]
    stream = b""
    while inner:
        size = data.draw(st.integers(1, len(inner)))
        stream += OUTER.pack(message.connection, size) + inner[:size]
        inner = inner[size:]
    assert list(Decoder().feed(stream)) == [message]


@given(st.binary(max_size=300))
def test_any_bytes_are_messages_or_an_error(data: bytes) -> None:
    try:
        list(Decoder().feed(data))
    except FrameError:
        pass


def test_a_frame_that_is_too_long_is_refused() -> None:
    with pytest.raises(FrameError):
        list(Decoder().feed(OUTER.pack(PLUGIN, MESSAGE_MAX + INNER.size + 1)))
    with pytest.raises(FrameError):
        list(Decoder().feed(OUTER.pack(PLUGIN, INNER.size) + INNER.pack(MESSAGE_MAX + 1, 1, 1, 0)))
    with pytest.raises(FrameError):
        encode(Message(PLUGIN, 1, 1, bytes(MESSAGE_MAX + 1)))


def test_frames_of_other_connections_are_skipped() -> None:
    known = Message(RUNTIME, 1, 1, b"x")
    assert list(Decoder().feed(struct.pack(">II", 9, 3) + b"abc" + encode(known))) == [known]
