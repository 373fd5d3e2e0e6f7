"""Format objects as some Kubernetes errors show them: as JSON with Go's field names."""

import json
from typing import Any

from google.protobuf.message import Message

from knarr.control.api.checks.field_errors import Verbatim
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.fields import Field, fields_of

NAMES = {
    "apiGroup": "APIGroup",
    "apiVersion": "APIVersion",
    "fsGroup": "FSGroup",
    "httpGet": "HTTPGet",
    "ip": "IP",
    "seLinuxOptions": "SELinuxOptions",
    "tcpSocket": "TCPSocket",
}
"""Fields whose Go name is not simply the capitalized JSON name."""
TAGGED = "k8s.io.apimachinery."
"""The protobuf package whose types keep their normal JSON field names in errors, because they have JSON tags in Go."""


def go_json(message: Message) -> Verbatim:
    """Format a message as JSON with Go's field names, such as ``{"Type":"Recreate","RollingUpdate":null}``."""
    return Verbatim(json.dumps(_form(message), ensure_ascii=False, separators=(",", ":")))


def _form(message: Message) -> Any:
    fields = fields_of(message.DESCRIPTOR)
    if fields.special or message.DESCRIPTOR.full_name.startswith(TAGGED):
        return encode(message)
    result: dict[str, Any] = {}
    for field in fields.ordered:
        if field.inline:
            result |= _form(getattr(message, field.name))
        else:
            result[NAMES.get(field.name, field.name[:1].upper() + field.name[1:])] = _value(message, field)
    return result


def _value(message: Message, field: Field) -> object:
    value = getattr(message, field.name)
    if field.repeated:
        return [_form(item) if field.message else item for item in value] or None
    if field.map:
        return {key: _form(value[key]) if field.message else value[key] for key in sorted(value)} or None
    if (field.pointer or (field.message and not field.always)) and not message.HasField(field.name):
        return None
    return _form(value) if field.message else value
