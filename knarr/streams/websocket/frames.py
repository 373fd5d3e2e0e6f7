"""Encodes and masks WebSocket frames (RFC 6455, section 5)."""

from functools import cache

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0x0, 0x1, 0x2, 0x8, 0x9, 0xA
FIN, MASKED, RESERVED = 0x80, 0x80, 0x70
ZERO_KEY = bytes(4)
"""The masking key that leaves the data unchanged."""


def mask(data: bytes, key: bytes) -> bytes:
    """XOR the data with the repeated masking key. Translation tables make this fast without a C extension."""
    if key == ZERO_KEY:
        return data
    masked = bytearray(data)
    for start, key_byte in enumerate(key):
        masked[start::4] = masked[start::4].translate(_xor_table(key_byte))
    return bytes(masked)


@cache
def _xor_table(key_byte: int) -> bytes:
    return bytes(byte ^ key_byte for byte in range(256))


def encode_frame(opcode: int, payload: bytes, key: bytes = b"") -> bytes:
    """Encode an unfragmented frame. Clients must pass a masking key, and servers must not."""
    size = len(payload)
    flag = MASKED if key else 0
    if size < 126:
        head = bytes((FIN | opcode, flag | size))
    elif size < 1 << 16:
        head = bytes((FIN | opcode, flag | 126)) + size.to_bytes(2)
    else:
        head = bytes((FIN | opcode, flag | 127)) + size.to_bytes(8)
    if not key:
        return head + payload
    return head + key + mask(payload, key)
