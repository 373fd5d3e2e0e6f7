"""Set the server-owned fields of custom objects on create and update. See ``strategy.py`` for built-in kinds.

Source: apiextensions-apiserver, registry/customresource. This module is pure (it does no I/O).
"""

from knarr.control.api.custom.normalization import normalize
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.custom_objects import content_of, set_content
from knarr.protos.knarr.custom_pb2 import CustomObject

STATUS = "status"


def prepare_create(kind: Kind, obj: CustomObject) -> None:
    """Set the first generation. Drop the status if only the status subresource may write it."""
    obj.metadata.generation = 1
    if STATUS in kind.subresources:
        content = content_of(obj)
        content.pop(STATUS, None)
        set_content(obj, content)
    normalize(kind, obj)


def prepare_update(kind: Kind, new: CustomObject, old: CustomObject) -> None:
    """Discard status changes if the kind has a status subresource, and increment the generation for other changes."""
    if STATUS in kind.subresources:
        _copy_status(new, old)
    normalize(kind, new)
    new.metadata.generation = old.metadata.generation + (new.content.raw != old.content.raw)


def prepare_status_update(kind: Kind, new: CustomObject, old: CustomObject) -> None:
    """Discard all changes in ``new`` except changes to the status."""
    changed = type(new)()
    changed.CopyFrom(old)
    changed.metadata.resourceVersion = new.metadata.resourceVersion
    _copy_status(changed, new)
    normalize(kind, changed)
    new.CopyFrom(changed)


def _copy_status(obj: CustomObject, source: CustomObject) -> None:
    content = content_of(obj)
    status = content_of(source).get(STATUS)
    content.pop(STATUS, None)
    set_content(obj, content if status is None else {**content, STATUS: status})
