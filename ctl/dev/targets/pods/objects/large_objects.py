"""Client-side apply for objects whose manifest does not fit into an annotation, which is limited to 256 KiB.

The annotation only serves to find the fields that were removed. So a large object records its manifest without the long
texts. If that is still too large, it records only its metadata, and all its other fields count as applied.
"""

import json
from contextlib import suppress
from typing import Any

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


async def apply_any_size(client: Client, manifest: Manifest, live: Any) -> str:
    """Apply a manifest to its ``live`` object, if there is one, and return what was done. Raises ApiError."""
    document, last = manifest.document, last_applied(live)
    recorded = _abridge(document)
    if recorded is document and OMITTED not in last:
        return (await apply_one(client, manifest, "none"))[1]
    if live is None:
        manifest.obj.metadata.annotations[LAST_APPLIED] = applied_text(recorded)
        manifest.obj.metadata.ClearField("resourceVersion")
        await client.create(manifest.obj)
        return "created"
    if last.pop(OMITTED, False):
        last = {key: value for key, value in to_json(live).items() if key != "status"} | last
    patch, patch_type = patch_between(last, document, live)
    patch["metadata"]["annotations"][LAST_APPLIED] = applied_text(recorded)
    stored = await client.patch(type(live), live.metadata.name, patch, live.metadata.namespace, patch_type)
    return "unchanged" if stored.metadata.resourceVersion == live.metadata.resourceVersion else "configured"


def last_applied(live: Any) -> Document:
    """The recorded manifest of an object; empty if there is none."""
    with suppress(ValueError, TypeError):
        return {} if live is None else dict(json.loads(live.metadata.annotations.get(LAST_APPLIED, "")))
    return {}


def patch_between(last: Document, document: Document, live: Any) -> tuple[Document, str]:
    """The patch, and its type, for an object to which ``last`` was applied. It records no manifest. Pure."""
    current = type(live)()
    current.CopyFrom(live)
    current.metadata.annotations[LAST_APPLIED] = json.dumps(last)
    patch, patch_type = create_patch(Manifest(live, document), current)
    patch.setdefault("metadata", {}).setdefault("annotations", {}).pop(LAST_APPLIED, None)
    return patch, patch_type


def _abridge(document: Document) -> Document:
    room = ANNOTATIONS_BYTES - len(json.dumps(document["metadata"].get("annotations")))
    if len(applied_text(document).encode()) < room:
        return document
    shortened: Document = _without_long_texts(document)
    if len(applied_text(shortened).encode()) < room:
        return shortened
    return {key: shortened[key] for key in HEAD} | {OMITTED: True}


def _without_long_texts(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_long_texts(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_long_texts(item) for item in value]
    return "" if isinstance(value, str) and len(value) > TEXT_CHARACTERS else value
