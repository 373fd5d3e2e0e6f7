"""Reads the subset of DER (X.690) that certificates use. Pure. All functions raise ValueError for malformed input."""

from typing import NamedTuple

BOOLEAN, INTEGER, BIT_STRING, OCTET_STRING, OID = 1, 2, 3, 4, 6
UTC_TIME, GENERALIZED_TIME, SEQUENCE = 0x17, 0x18, 0x30
IMPLICIT, EXPLICIT = 0x80, 0xA0
"""Add the number of a context-specific tag."""


class Element(NamedTuple):
    """A value. ``raw`` is its whole encoding, with tag and length."""

    tag: int
    content: bytes
    raw: bytes

    def expect(self, tag: int) -> bytes:
        """The content, if the element has this tag."""
        if self.tag != tag:
            raise ValueError(f"expected tag {tag:#x}, got {self.tag:#x}")
        return self.content

    def children(self, tag: int = SEQUENCE) -> "list[Element]":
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
    """The only element of ``data``."""
    (element,) = read_all(data)
    return element


def read_all(data: bytes) -> list[Element]:
    """The consecutive elements of ``data``."""
    elements = []
    start = 0
    while start < len(data):
        content_start, end = _locate_content(data, start)
        elements.append(Element(data[start], data[content_start:end], data[start:end]))
        start = end
    return elements


def _locate_content(data: bytes, start: int) -> tuple[int, int]:
    """The range of the content of the element at ``start``."""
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
