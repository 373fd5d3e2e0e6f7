"""Reads the blocks of PEM text, such as a trust bundle or a certificate chain.

This module is pure (it does no I/O).
"""

import base64
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

CERTIFICATE = "CERTIFICATE"
BLOCK = re.compile(r"^-----BEGIN (.*)-----[ \t\r]*\n((?:(?!-----).*\n)*)-----END \1-----[ \t\r]*$", re.MULTILINE)


class Block(NamedTuple):
    """One PEM block. ``type`` is the text after BEGIN, and ``content`` is the decoded body."""

    type: str
    content: bytes
    has_headers: bool


def read_blocks(text: str) -> Iterator[Block]:
    """Yield the blocks in ``text``. As in Go, malformed blocks and the text between blocks are skipped."""
    for match in BLOCK.finditer(text):
        lines = match[2].split("\n")
        start = next(index for index, line in enumerate(lines) if ":" not in line)
        try:
            content = base64.b64decode(re.sub(r"[ \t\r]", "", "".join(lines[start:])), validate=True)
        except ValueError:
            continue
        yield Block(match[1], content, has_headers=start > 0)


def join_certificates(texts: Iterable[str]) -> bytes:
    """Return the certificates in ``texts`` as PEM, in their order, without duplicates, headers or other text."""
    contents = (block.content for text in texts for block in read_blocks(text) if block.type == CERTIFICATE)
    lines = []
    for content in dict.fromkeys(contents):
        body = re.findall(rb".{1,64}", base64.b64encode(content))
        lines += [b"-----BEGIN CERTIFICATE-----", *body, b"-----END CERTIFICATE-----"]
    return b"".join(line + b"\n" for line in lines)
