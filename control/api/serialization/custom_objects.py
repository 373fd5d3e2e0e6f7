"""Create a protobuf class for each custom kind at run time, so that custom and built-in objects can share code.

All classes are renamed copies of the message in protos/knarr/custom.proto. A class is never removed, and is reused if
its CRD is deleted and created again.
"""

import json
from functools import cache
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from knarr.control.api.serialization.scalars import JSON, canonical
from knarr.protos.knarr.custom_pb2 import DESCRIPTOR as FILE
from knarr.protos.knarr.custom_pb2 import CustomObject

PACKAGE = "custom"


def message_name(group: str, version: str, kind: str) -> str:
    """Return the protobuf message name for a custom kind, such as ``stable_example_com_v1_CronTab``."""
    # The result is unique, because groups, versions and kinds contain no underscores.
    name = f"{group}.{version}.{kind}".replace("-", "__").replace(".", "_")
    return f"_{name}" if name[0].isdigit() else name


@cache
def message_class(name: str) -> type[Any]:
    """Return the protobuf class for a custom kind's message name, creating the class on first use."""
    file = descriptor_pb2.FileDescriptorProto(name=f"{PACKAGE}/{name}.proto", package=PACKAGE)
    file.dependency.extend(dependency.name for dependency in FILE.dependencies)
    CustomObject.DESCRIPTOR.CopyToProto(file.message_type.add())
    file.message_type[0].name = name
    pool = descriptor_pool.Default()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{PACKAGE}.{name}"))


def content_of(obj: Any) -> dict[str, JSON]:
    """Return a copy of a custom object's top-level fields, except apiVersion, kind and metadata."""
    content: dict[str, JSON] = json.loads(obj.content.raw or b"{}")
    return content


def set_content(obj: Any, content: dict[str, JSON]) -> None:
    """Replace a custom object's top-level fields, except apiVersion, kind and metadata."""
    obj.content.raw = canonical(content)
