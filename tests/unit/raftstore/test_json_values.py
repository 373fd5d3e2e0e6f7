"""Incremental decoding of a stream of JSON values."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.raftstore.server.json_values import JsonValues

strings = st.text(alphabet='a"\\{}[] é\n', max_size=5)
objects = st.dictionaries(
    strings, strings | st.integers() | st.lists(st.dictionaries(strings, strings, max_size=2), max_size=2), max_size=3
)


@pytest.mark.slow
@given(values=st.lists(objects, max_size=4), size=st.integers(1, 9), space=st.sampled_from(["", " ", "\n"]))
def test_each_value_is_yielded_at_its_last_byte(values: list[Any], size: int, space: str) -> None:
    stream = JsonValues()
    for value in values:
        text = (space + json.dumps(value, ensure_ascii=False)).encode()
        pieces = [text[at : at + size] for at in range(0, len(text), size)]
        assert [list(stream.feed(piece)) for piece in pieces] == [[]] * (len(pieces) - 1) + [[value]]
    assert list(stream.end()) == []


def test_one_chunk_may_contain_several_values() -> None:
    assert list(JsonValues().feed(b'{"a": 1} {}\n')) == [{"a": 1}, {}]


def test_a_literal_is_yielded_at_the_next_byte() -> None:
    stream = JsonValues()
    assert [list(stream.feed(piece)) for piece in (b"nu", b"ll", b"\n")] == [[], [], [None]]


@pytest.mark.parametrize("text", [b'{"a": 1', b"{]", b"\xff", b"{'a': 1}", b'"'])
def test_a_value_that_is_not_json_is_refused(text: bytes) -> None:
    stream = JsonValues()
    with pytest.raises(ValueError):
        list(stream.feed(text))
        list(stream.end())


def test_a_long_value_in_small_pieces_is_decoded_once() -> None:
    """Decoding it again for each chunk would take minutes."""
    stream = JsonValues()
    assert list(stream.feed(b'{"value": "' + b"A" * 3_000_000)) == []
    assert not any(value for _ in range(200_000) for value in stream.feed(b"A"))
    assert [len(value["value"]) for value in stream.feed(b'"}')] == [3_200_000]
