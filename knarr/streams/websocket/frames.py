"""Encodes and masks WebSocket frames (RFC 6455, section 5)."""

import os

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0x0, 0x1, 0x2, 0x8, 0x9, 0xA
FIN, MASKED, RESERVED = 0x80, 0x80, 0x70


def mask(data: bytes, key: bytes) -> bytes:
    """XOR the data with the repeated masking key. Big integers make this fast without a C extension."""
    size = len(data)
    pad = (key * (size // 4 + 1))[:size]
    return (int.from_bytes(data) ^ int.from_bytes(pad)).to_bytes(size)


def encode_frame(opcode: int, payload: bytes, masked: bool = False) -> bytes:
    """Encode an unfragmented frame. Clients must mask their frames, and servers must not."""
    size = len(payload)
    flag = MASKED if masked else 0
    if size < 126:
        head = bytes((FIN | opcode, flag | size))
    elif size < 1 << 16:
        head = bytes((FIN | opcode, flag | 126)) + size.to_bytes(2)
    else:
        head = bytes((FIN | opcode, flag | 127)) + size.to_bytes(8)
    if not masked:
        return head + payload
    key = os.urandom(4)
    return head + key + mask(payload, key)
