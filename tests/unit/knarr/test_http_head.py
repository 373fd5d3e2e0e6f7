"""The parser of HTTP heads that the streaming server, its clients and the Docker client share."""

import pytest

from knarr.formats.http_head import parse_head, parse_response_head


def test_repeated_headers_are_kept_and_names_become_lowercase() -> None:
    head = "GET /a?b HTTP/1.1\r\nHost: h:1\r\nX-A:1\r\nx-a:  2 \r\n\r\n"
    assert parse_head(head) == (["GET", "/a?b", "HTTP/1.1"], [("host", "h:1"), ("x-a", "1"), ("x-a", "2")])


@pytest.mark.parametrize(("line", "reason"), [("404 Not Found", "Not Found"), ("404 ", ""), ("404", "")])
def test_the_reason_phrase_is_optional(line: str, reason: str) -> None:
    assert parse_response_head(f"HTTP/1.1 {line}\r\nA: b\r\n\r\n") == (404, reason, {"a": "b"})


@pytest.mark.parametrize(
    "head",
    [
        "",
        "SSH-2.0 200 OK",
        "HTTP/1.1 1010",
        "HTTP/1.1 ²²²",
        *(f"HTTP/1.1 200 OK\r\n{x}" for x in ("a", ": b", "a : b")),
    ],
)
def test_a_malformed_head_is_refused(head: str) -> None:
    with pytest.raises(ValueError, match="malformed"):
        parse_response_head(head)
