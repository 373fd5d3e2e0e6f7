"""Our header blocks against the hpack package's."""

import pytest
from hpack import Decoder, Encoder
from hypothesis import given
from hypothesis import strategies as st

from knarr.rpc.headers import read_fields, write_fields

NAMES = st.text("abc-", min_size=1, max_size=300).map("x-{}".format)
FIELDS = st.dictionaries(NAMES, st.text(max_size=300), max_size=5)


@given(FIELDS)
def test_hpack_decodes_what_we_encode(fields: dict[str, str]) -> None:
    assert dict(Decoder().decode(write_fields(fields.items()))) == fields


@given(FIELDS, st.booleans())
def test_we_decode_what_hpack_encodes(fields: dict[str, str], compressed: bool) -> None:
    known = {":status": "200", "content-type": "application/grpc"}
    encoder = Encoder()
    encoder.header_table_size = 0
    for _ in range(2):
        assert read_fields(encoder.encode({**known, **fields}, huffman=compressed)) == fields


def test_a_truncated_block_is_an_error() -> None:
    with pytest.raises(IndexError):
        read_fields(write_fields([("x" * 200, "y")])[:2])
