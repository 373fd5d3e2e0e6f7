"""Client-side apply for objects whose manifest exceeds the 256 KiB that annotations may have.

The annotation only serves to find the fields that were removed. So a large object records its
manifest without the long texts. If that is still too large, it records only its metadata, and all
its other fields count as applied.
"""

import json
from typing import Any, NamedTuple

from knarr.control.api.codec import to_json
from knarr.control.api.serialization.documents import Document, Manifest
from knarr.control.client import Client
from knarr.control.commands.apply import LAST_APPLIED, applied_text, apply_one, create_patch

ANNOTATIONS_BYTES = 250 << 10
"""Just below the 256 KiB that the API server accepts for all annotations of an object."""
TEXT_CHARACTERS = 256
"""Longer than any name, because names identify the items of lists."""
HEAD = ("apiVersion", "kind", "metadata")
OMITTED = "knarr.dev/omitted"
"""Marks a recorded manifest that has only ``HEAD``."""


class Patch(NamedTuple):
    """The arguments of a patch request."""

    body: Document
    type: str


async def apply_any_size(client: Client, manifest: Manifest, live: Any) -> str:
    """Apply a manifest to its ``live`` object, which may be None, and return what was done.

    Raises ApiError.
    """
    document = manifest.document
    last = last_applied(live)
    recorded = _abridge(document)
    if recorded is document and OMITTED not in last:
        _, outcome = await apply_one(client, manifest, "none")
        return outcome
    if live is None:
        manifest.obj.metadata.annotations[LAST_APPLIED] = applied_text(recorded)
        manifest.obj.metadata.ClearField("resourceVersion")
        await client.create(manifest.obj)
        return "created"
    has_only_head = last.pop(OMITTED, False)
    if has_only_head:
        live_fields = {key: value for key, value in to_json(live).items() if key != "status"}
        last = live_fields | last
    patch = patch_between(last, document, live)
    patch.body["metadata"]["annotations"][LAST_APPLIED] = applied_text(recorded)
    metadata = live.metadata
    stored = await client.patch(type(live), metadata.name, patch.body, metadata.namespace, patch.type)
    if stored.metadata.resourceVersion == metadata.resourceVersion:
        return "unchanged"
    return "configured"


def last_applied(live: Any) -> Document:
    """The recorded manifest of an object; empty if there is none."""
    if live is None:
        return {}
    text = live.metadata.annotations.get(LAST_APPLIED, "")
    try:
        return dict(json.loads(text))
    except (ValueError, TypeError):
        return {}


def patch_between(last: Document, document: Document, live: Any) -> Patch:
    """The patch for an object to which ``last`` was applied. It records no manifest. Pure."""
    current = type(live)()
    current.CopyFrom(live)
    current.metadata.annotations[LAST_APPLIED] = json.dumps(last)
    body, patch_type = create_patch(Manifest(live, document), current)
    metadata = body.setdefault("metadata", {})
    annotations = metadata.setdefault("annotations", {})
    annotations.pop(LAST_APPLIED, None)
    return Patch(body, patch_type)


def _abridge(document: Document) -> Document:
    other_annotations = json.dumps(document["metadata"].get("annotations"))
    available_bytes = ANNOTATIONS_BYTES - len(other_annotations)
    if len(applied_text(document).encode()) < available_bytes:
        return document
    shortened: Document = _without_long_texts(document)
    if len(applied_text(shortened).encode()) < available_bytes:
        return shortened
    head = {key: shortened[key] for key in HEAD}
    return head | {OMITTED: True}


def _without_long_texts(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_long_texts(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_long_texts(item) for item in value]
    if isinstance(value, str) and len(value) > TEXT_CHARACTERS:
        return ""
    return value
