"""Serialization of values for the network and the disk. All nodes of a cluster must always use the same serializer."""

import json
from typing import Any, Protocol

lazy import msgpack  # type: ignore[import-not-found, unused-ignore]


class Serializer(Protocol):
    """The interface for the setting ``serializer``. Every node must be able to unpack what another one packed."""

    def pack(self, data: object) -> bytes:
        """Convert a value to bytes. Raises TypeError or ValueError if that is impossible."""

    def unpack(self, data: bytes) -> Any:
        """Convert the bytes back to the value."""


class JSONSerializer:
    """Serializes values as JSON. Dictionary keys are converted to strings."""

    @staticmethod
    def pack(data: object) -> bytes:
        """Convert the value to JSON."""
        return json.dumps(data).encode()

    @staticmethod
    def unpack(data: bytes) -> Any:
        """Convert the bytes back to the value."""
        return json.loads(data)


class MessagePackSerializer:
    """Uses MessagePack, which is smaller and supports bytes.

    Needs the package ``msgpack``, which knarr does not install.
    """

    @staticmethod
    def pack(data: object) -> bytes:
        """Convert the value to MessagePack."""
        return bytes(msgpack.packb(data, use_bin_type=True))

    @staticmethod
    def unpack(data: bytes) -> Any:
        """Convert the bytes back to the value."""
        return msgpack.unpackb(data, raw=False, strict_map_key=False)
