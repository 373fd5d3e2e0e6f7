"""Normalize a custom object for its version: prune it, apply defaults, and store it as canonical JSON."""

from typing import TYPE_CHECKING

from knarr.control.api.custom.defaulting import set_defaults
from knarr.control.api.kind import Kind
from knarr.control.api.serialization.custom_objects import content_of, set_content
from knarr.control.api.serialization.pruning import prune

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


def normalize(kind: Kind, obj: ApiObject) -> list[str]:
    """Drop fields that the schema does not define and fill in its defaults, in place. Returns the dropped paths."""
    if kind.custom is None:
        return []
    content = content_of(obj)
    dropped = prune(content, kind.custom.schema)
    set_defaults(content, kind.custom.schema)
    set_content(obj, content)
    return dropped
