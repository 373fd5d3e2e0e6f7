"""The bytes with which compressed files begin. This module is pure (it does no I/O)."""

GZIP = b"\x1f\x8b"
BZIP2 = b"BZh"
XZ = b"\xfd7zXZ\0"
ZSTD = (b"\x28\xb5\x2f\xfd", *((0x184D2A50 + variant).to_bytes(4, "little") for variant in range(16)))
"""A zstd stream begins with a frame of data, or with one of 16 kinds of skippable frames (RFC 8878, 3.1.2)."""
