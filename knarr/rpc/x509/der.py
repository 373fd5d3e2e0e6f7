"""Parses the subset of DER (X.690) that certificates use.

All functions raise ValueError for malformed input. This module is pure (it does no I/O).
"""

from typing import NamedTuple

BOOLEAN, INTEGER, BIT_STRING, OCTET_STRING, OID = 1, 2, 3, 4, 6
UTC_TIME, GENERALIZED_TIME, SEQUENCE = 0x17, 0x18, 0x30
IMPLICIT, EXPLICIT = 0x80, 0xA0
"""The base values of context-specific tags. For example, an explicit tag [3] is ``EXPLICIT + 3``."""


class Element(NamedTuple):
    """A DER element. ``raw`` is its complete encoding, including the tag and length."""

    tag: int
    content: bytes
    raw: bytes

    def expect(self, tag: int) -> bytes:
        """Return the element's content, or raise ValueError if it does not have this tag."""
        if self.tag != tag:
            raise ValueError(f"expected tag {tag:#x}, got {self.tag:#x}")
        return self.content

    def children(self, tag: int = SEQUENCE) -> list[Element]:
        """The members of a constructed element."""
        return read_all(self.expect(tag))

    def integer(self, tag: int = INTEGER) -> int:
        """The value of an INTEGER."""
        if not self.expect(tag):
            raise ValueError("empty integer")
        return int.from_bytes(self.content, signed=True)

    def boolean(self) -> bool:
        """The value of a BOOLEAN."""
        if self.expect(BOOLEAN) not in (b"\x00", b"\xff"):
            raise ValueError("malformed boolean")
        return self.content == b"\xff"

    def bits(self) -> bytes:
        """The bytes of a BIT STRING."""
        if not self.expect(BIT_STRING):
            raise ValueError("empty bit string")
        return self.content[1:]

    def octets(self) -> bytes:
        """The bytes of a BIT STRING that has no unused bits."""
        if self.content[:1] != b"\0":
            raise ValueError("bit string of partial bytes")
        return self.bits()

    def oid(self) -> str:
        """The dotted form of an OBJECT IDENTIFIER."""
        content = self.expect(OID)
        if not 0 < len(content) <= 64 or content[-1] & 0x80:
            raise ValueError("malformed object identifier")
        arcs = []
        arc = 0
        for byte in content:
            arc = arc << 7 | byte & 0x7F
            if not byte & 0x80:
                arcs.append(arc)
                arc = 0
        first = min(arcs[0] // 40, 2)
        return ".".join(map(str, (first, arcs[0] - 40 * first, *arcs[1:])))


def read(data: bytes) -> Element:
    """Parse data that must contain exactly one DER element."""
    (element,) = read_all(data)
    return element


def read_all(data: bytes) -> list[Element]:
    """Parse a series of consecutive DER elements."""
    elements = []
    start = 0
    while start < len(data):
        content_start, end = _locate_content(data, start)
        elements.append(Element(data[start], data[content_start:end], data[start:end]))
        start = end
    return elements


def _locate_content(data: bytes, start: int) -> tuple[int, int]:
    """Parse the element header at ``start``, and return the start and end offsets of its content."""
    if start + 2 > len(data) or data[start] & 0x1F == 0x1F:
        raise ValueError("malformed tag")
    size = data[start + 1]
    position = start + 2
    if size & 0x80:
        digits = data[position : position + (size & 0x7F)]
        position += size & 0x7F
        size = int.from_bytes(digits)
        if size < 0x80 or digits[0] == 0:
            raise ValueError("malformed length")
    if position + size > len(data):
        raise ValueError("truncated element")
    return position, position + size
