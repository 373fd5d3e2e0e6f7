"""Decides whether a client gets indented JSON, and indents it as Go does. This module is pure (it does no I/O)."""

import re

from knarr.control.apiserver.rest.negotiation import parse_accept

TRUE = ("1", "t", "T", "true", "True", "TRUE")
"""The values that Go's ParseBool reads as true."""
INTERACTIVE_AGENTS = ("curl", "Wget", "Mozilla")
DEPTH_MAX = 100
"""The maximum indentation depth. Without a limit, a small but deeply nested object could expand to gigabytes."""
TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"|\{\}|\[\]|[][{},:]|[^][{},:"\n]+')
LINE_BREAKS = [b"\n" + b"  " * depth for depth in range(DEPTH_MAX + 1)]


def wants_indentation(pretty: str, agent: str, accept: str) -> bool:
    """Return whether to indent a JSON response.

    Without a ``pretty`` parameter, curl, Wget and browsers get indentation.
    """
    if "pretty" in accept and next(parse_accept(accept)).get("pretty") == "1":
        return True
    return pretty in TRUE if pretty else agent.startswith(INTERACTIVE_AGENTS)


def indent(compact: bytes) -> bytes:
    """Indent compact JSON text.

    The text is tokenized in Python, because the C parser would block other requests while parsing a long list.
    """
    text = bytearray()
    depth = 0
    for match in TOKEN.finditer(compact):
        token = match[0]
        if token in (b"}", b"]"):
            depth -= 1
            text += LINE_BREAKS[min(depth, DEPTH_MAX)]
        text += token
        if token in (b"{", b"["):
            depth += 1
        if token in (b"{", b"[", b","):
            text += LINE_BREAKS[min(depth, DEPTH_MAX)]
        elif token == b":":
            text += b" "
    return bytes(text)
