"""A header block has the headers that the parser has seen, and a backend gets them in one unambiguous form."""

from types import SimpleNamespace
from typing import Any

import hpack
import pytest
from httptools import HttpParserError, HttpRequestParser, HttpResponseParser
from hypothesis import example, given, settings
from hypothesis import strategies as st

from knarr.proxy.ingress.headers import RequestHeaders, ResponseHeaders, extract_block, split_lines
from knarr.proxy.ingress.http2.fields import response_block

LINES = st.tuples(
    st.sampled_from([b"Host", b"CONTENT-LENGTH", b"Connection", b"Cookie", b"x_y"]),
    st.sampled_from([b": "] * 8 + [b":", b":\t", b":  ", b" : ", b":\r\n "]),
    st.sampled_from([b"0", b"0", b"", b"a: b", b"\xff\x85", b"a\tb"]),
    st.sampled_from([b"\r\n"] * 8 + [b" \r\n", b"\t\r\n", b"\n", b"\r\n more\r\n"]),
).map(b"".join)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parser_type", "start"), [(HttpRequestParser, b"GET / HTTP/1.1\r\n"), (HttpResponseParser, b"HTTP/1.1 200 OK\r\n")]
)
@settings(max_examples=300)
@given(lines=st.lists(LINES, max_size=3))
@example(lines=[b"Content-Length: 0 \r\n"])
@example(lines=[b"Host:  a\r\n"])
@example(lines=[b"Empty: \n", b"Cookie: a\r\n"])
def test_a_block_has_the_headers_that_the_parser_reports(parser_type: Any, start: bytes, lines: list[bytes]) -> None:
    head = b"".join((start, *lines, b"\r\n"))
    reported = []
    parser = parser_type(SimpleNamespace(on_header=lambda name, value: reported.append((name, value.rstrip(b" \t")))))
    parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=parser_type is HttpResponseParser)
    try:
        parser.feed_data(head)
    except HttpParserError:
        return
    block, end = extract_block(head + b"Body: 1\r\n\r\n", parser_type)
    assert (block, end) == (b"".join(b"%b: %b\r\n" % pair for pair in reported), len(head))
    assert [(name, value) for name, value, _ in RequestHeaders(block)] == reported


KEPT = [b"Host: A.test\r\n", b"Tea: te: 1\r\n", b"X-Upgrade: 1\r\n", b"Content-Length: 0\r\n"]
DROPPED = [b"TE: trailers\r\n", b"Keep-Alive: \r\n", b"X_Forwarded_For: a: b\r\n", b"Proxy: a\r\n"]


@pytest.mark.parametrize("connection", [[b"Connection: close\r\n"], [b"Connection: host, A\r\n", b"a: 1\r\n"]])
@given(data=st.data())
def test_headers_are_dropped_at_any_position(connection: list[bytes], data: st.DataObject) -> None:
    lines = data.draw(st.permutations(KEPT + DROPPED + connection))
    headers = RequestHeaders(b"".join(lines))
    assert headers.end_to_end_text() == b"".join(line for line in lines if line in KEPT)
    fields = headers.end_to_end_fields()
    assert fields == [(name, value) for _, value, name in split_lines(headers.end_to_end_text())]
    assert RequestHeaders.of(headers).end_to_end_fields() == fields
    assert RequestHeaders.of(headers).end_to_end_text() == headers.end_to_end_text()
    assert headers.host == b"A.test"


def test_a_response_keeps_forwarded_headers() -> None:
    assert ResponseHeaders(b"X-Forwarded-For: a\r\nKeep-Alive: 1\r\n").end_to_end_text() == b"X-Forwarded-For: a\r\n"


@pytest.mark.parametrize("size", [0, 126, 127, 128])
def test_an_http2_client_decodes_headers_of_any_length(size: int) -> None:
    name = b"n" * max(size, 1)
    value = b"v" * size
    headers = ResponseHeaders(b"%b: 1\r\nX-Value: %b\r\n" % (name, value))
    block = response_block(200, headers.end_to_end_fields())
    assert hpack.Decoder().decode(block, raw=True) == [(b":status", b"200"), (name, b"1"), (b"x-value", value)]
