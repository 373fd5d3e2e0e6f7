"""Convert objects to and from JSON, YAML and stored bytes.

Import from this module; ``encode``, ``decode``, ``documents`` and ``parsing`` implement most of it.
"""

from typing import Any

from google.protobuf.message import DecodeError as ProtobufError

from knarr.control.api.kind import MessageLike
from knarr.control.api.kinds import UnknownKind, message_type, type_name
from knarr.control.api.serialization.decode import DecodeError, class_of, from_json
from knarr.control.api.serialization.documents import from_yaml_documents, to_yaml
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.serialization.parsing import parse_json, typed_in, yaml_documents
from knarr.protos.k8s.runtime_pb2 import Unknown
from knarr.rpc.protobuf_text import repair_text

MAGIC = b"k8s\0"


def to_envelope(message: MessageLike, more: bytes = b"") -> bytes:
    """Encode an object in Kubernetes' protobuf format: ``k8s\\0``, then runtime.Unknown with the type and bytes.

    ``more`` holds encoded fields to append to those of ``message``.
    """
    type_meta = type_name(message)
    if type_meta is None:
        raise UnknownKind(f"{message.DESCRIPTOR.full_name} has no apiVersion and kind")
    unknown = Unknown(raw=message.SerializeToString(deterministic=True) + more, contentEncoding="", contentType="")
    unknown.typeMeta.apiVersion, unknown.typeMeta.kind = type_meta
    return MAGIC + unknown.SerializeToString(deterministic=True)


def from_envelope(data: bytes, message: type[Any] | None = None, is_foreign: bool = False) -> Any:
    """Decode an object from Kubernetes' protobuf format, or raise DecodeError.

    ``message`` is the class to use if the data does not specify a type. Set ``is_foreign`` if another program has
    encoded the data, because its strings may then contain any bytes.
    """
    if not data.startswith(MAGIC):
        raise DecodeError([("", "not a Kubernetes protobuf body: it does not start with k8s\\0")])
    try:
        body = data[len(MAGIC) :]
        unknown = Unknown.FromString(repair_text(Unknown, body) if is_foreign else body)
        kind_name = unknown.typeMeta.kind
        cls = message_type(unknown.typeMeta.apiVersion, kind_name) if kind_name else message
        if cls is None:
            raise DecodeError([("kind", "required: the protobuf body names no type")])
        return cls.FromString(repair_text(cls, unknown.raw) if is_foreign else unknown.raw)
    except ProtobufError as err:
        raise DecodeError([("", f"the protobuf body is corrupt: {err}")]) from err
    except UnknownKind as err:
        raise DecodeError([("kind", str(err))]) from err


__all__ = [
    "DecodeError",
    "class_of",
    "from_envelope",
    "from_json",
    "from_yaml_documents",
    "parse_json",
    "to_envelope",
    "to_json",
    "to_yaml",
    "typed_in",
    "yaml_documents",
]
