"""Our header blocks against the hpack package's."""

import pytest
from hpack import Decoder, Encoder
from hypothesis import given
from hypothesis import strategies as st

from knarr.rpc.headers import read_fields, write_fields
from knarr.rpc.http2.timeout_header import format_timeout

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


@pytest.mark.parametrize(
    ("timeout_s", "text"),
    [
        *((-1, "0n"), (0.099999999, "99999999n"), (0.1, "100000u"), (30, "30000000u"), (100_000, "100000S")),
        *((99_999_999, "99999999S"), (999_999_999, "16666667M"), (2**63 - 1, "2562048H"), (float("inf"), "2562048H")),
    ],
)
def test_a_timeout_has_at_most_eight_digits(timeout_s: float, text: str) -> None:
    assert format_timeout(timeout_s) == text
