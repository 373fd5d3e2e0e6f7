"""SPDY/3.1 framing: round trips between two codecs, and invalid input."""

import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.service.streams.spdy_channels import EARLY_BYTES_MAX, accept_channels
from knarr.streams.spdy.codec import (
    Data,
    GoAway,
    Opened,
    Pinged,
    Replied,
    Reset,
    Spdy,
    SpdyError,
)
from knarr.streams.spdy.dictionary import DICTIONARY
from knarr.streams.spdy.link import SpdyLink


def test_the_dictionary_is_spdy_3s() -> None:
    """It matches the draft's in length and in the checksum that every header stream carries."""
    assert (len(DICTIONARY), zlib.adler32(DICTIONARY)) == (1423, 0xE3C6A7C2)


def test_every_frame_arrives_as_its_event() -> None:
    sender = Spdy()
    receiver = Spdy()
    frames = (
        sender.open(1, {"streamtype": "stdin"})
        + sender.open(3, {"streamtype": "error", "port": "80"}, fin=True)
        + sender.reply(2)
        + sender.data(1, b"hello")
        + sender.data(1, b"", fin=True)
        + sender.reset(3)
        + sender.ping(7)
        + sender.go_away()
    )
    assert list(receiver.feed(frames)) == [
        Opened(1, {"streamtype": "stdin"}),
        Opened(3, {"streamtype": "error", "port": "80"}, fin=True),
        Replied(2, {}),
        Data(1, b"hello"),
        Data(1, b"", fin=True),
        Reset(3, 5),
        Pinged(7),
        GoAway(),
    ]


@given(cuts=st.lists(st.integers(1, 40), min_size=1), values=st.lists(st.text(max_size=20), max_size=5))
def test_frames_may_be_split_anywhere(cuts: list[int], values: list[str]) -> None:
    sender = Spdy()
    receiver = Spdy()
    headers = {f"name{i}": value.replace("\0", "") for i, value in enumerate(values)}
    frames = sender.open(1, headers) + sender.open(3, headers) + sender.data(1, b"x" * 100)
    events = []
    while frames:
        size = cuts.pop() if cuts else len(frames)
        events += list(receiver.feed(frames[:size]))
        frames = frames[size:]
    assert events == [Opened(1, headers), Opened(3, headers), Data(1, b"x" * 100)]


def test_a_data_frame_has_the_layout_of_the_draft() -> None:
    assert Spdy.data(5, b"abc", fin=True) == b"\x00\x00\x00\x05\x01\x00\x00\x03abc"


@pytest.mark.parametrize(
    "junk",
    [
        b"\x80\x02\x00\x01\x00\x00\x00\x00",  # version 2
        b"\x80\x03\x00\x03\x00\x00\x00\x01\x00",  # RST_STREAM of one byte
        b"\x80\x03\x00\x01\x00\x00\x00\x0e" + bytes(10) + b"junk",  # headers that are not a zlib stream
        b"\x00\x00\x00\x01\x00\xff\xff\xff",  # a data frame of 16 MiB
        b"GET / HTTP/1.1\r\n\r\n",
    ],
)
def test_input_that_is_not_spdy_is_refused(junk: bytes) -> None:
    with pytest.raises(SpdyError):
        list(Spdy().feed(junk))


def test_a_header_block_that_decompresses_too_far_is_refused() -> None:
    sender = Spdy()
    receiver = Spdy()
    with pytest.raises(SpdyError, match="too long"):
        list(receiver.feed(sender.open(1, {"x": "y" * 1_000_000})))


class Flood:
    """A client that sends on one stream before it has opened the others, and then disconnects."""

    def __init__(self, size: int) -> None:
        self.left = size

    async def read(self) -> bytes:
        """The next frame."""
        data = Spdy.data(1, bytes(min(self.left, 1 << 16))) if self.left else b""
        self.left = max(self.left - (1 << 16), 0)
        return data

    async def write(self, data: bytes) -> None:
        """Discard the data."""


async def test_data_sent_before_all_streams_are_open_is_limited() -> None:
    assert await accept_channels(SpdyLink(Flood(EARLY_BYTES_MAX // 2)), {0}, 4) is None
    with pytest.raises(SpdyError, match="before"):
        await accept_channels(SpdyLink(Flood(EARLY_BYTES_MAX * 2)), {0}, 4)
