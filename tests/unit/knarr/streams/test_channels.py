"""Channels over WebSocket: frames, protocols, resize messages, statuses."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.streams import status
from knarr.streams.channels import ChannelProtocol, choose
from knarr.streams.resize import SizeReader
from knarr.streams.websocket.frames import encode_frame, mask


@given(sizes=st.lists(st.tuples(st.integers(1, 65535), st.integers(1, 65535)), max_size=5), cut=st.integers(1, 9))
def test_resize_messages_may_be_split_and_concatenated(sizes: list[tuple[int, int]], cut: int) -> None:
    text = " ".join(json.dumps({"Width": w, "Height": h}) for w, h in sizes).encode()
    reader = SizeReader()
    pieces = [text[i : i + cut] for i in range(0, len(text), cut)]
    assert [size for piece in pieces for size in reader.feed(piece)] == sizes


@pytest.mark.parametrize("message", [b'{"Width":0,"Height":0}', b"[]", b"{}", b'{"Width":"a","Height":1}', b"{" * 9999])
def test_an_invalid_size_is_skipped(message: bytes) -> None:
    assert SizeReader().feed(message) == []


@given(data=st.binary(max_size=300), key=st.binary(min_size=4, max_size=4))
def test_masking_is_the_xor_of_rfc_6455(data: bytes, key: bytes) -> None:
    assert mask(data, key) == bytes(byte ^ key[i % 4] for i, byte in enumerate(data))


@pytest.mark.parametrize(
    ("size", "head"),
    [(125, b"\x82\x7d"), (126, b"\x82\x7e\x00\x7e"), (65536, b"\x82\x7f" + bytes([0] * 5 + [1, 0, 0]))],
)
def test_frame_lengths_have_three_forms(size: int, head: bytes) -> None:
    assert encode_frame(2, bytes(size)) == head + bytes(size)


def test_the_clients_protocol_order_takes_precedence() -> None:
    assert choose(["x", "v4.channel.k8s.io", "v5.channel.k8s.io"], ["v5.channel.k8s.io", "v4.channel.k8s.io"]) == (
        "v4.channel.k8s.io"
    )
    assert choose(["x"], ["y"]) is None


def test_old_protocols_report_success_with_an_empty_message() -> None:
    assert status.encode(status.exited(0), 1) == b""
    assert b"exit status 4" in status.encode(status.exited(4), 1)
    assert json.loads(status.encode(status.exited(4), 4))["details"]["causes"][0]["message"] == "4"


@pytest.mark.parametrize("message", [b"", b"0***"])
def test_a_text_message_that_is_not_base64_is_skipped(message: bytes) -> None:
    assert ChannelProtocol(4, text=True).decode(message) is None


def test_the_fields_of_a_size_may_be_in_any_case() -> None:
    """Kubernetes' JavaScript client sends them in lower case."""
    assert SizeReader().feed(b'{"height":24,"width":80}{"WIDTH":100,"Height":30}') == [(80, 24), (100, 30)]
