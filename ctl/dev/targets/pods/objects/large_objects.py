"""Client-side apply for objects that are too large for the 256 KiB last-applied annotation.

The annotation is needed only to detect removed fields, so long strings can be left out of it. If it is still too large,
only the metadata is recorded, and all other live fields are treated as previously applied.
"""

import json
from typing import Any, NamedTuple

from knarr.control.api.codec import to_json
from knarr.control.api.meta import copy_of
from knarr.control.api.serialization.documents import Document, Manifest
from knarr.control.client import Client
from knarr.control.commands.apply import LAST_APPLIED, applied_text, apply_one, create_patch

ANNOTATIONS_BYTES_MAX = 250 << 10
"""The size budget for an object's annotations, slightly below the API server's limit of 256 KiB."""
TEXT_CHARACTERS_MAX = 256
"""The longest string kept in a shortened manifest. Names must fit, because they identify list items."""
HEAD = ("apiVersion", "kind", "metadata")
OMITTED = "knarr.dev/omitted"
"""The key that marks a last-applied manifest as reduced to its apiVersion, kind and metadata."""


class Patch(NamedTuple):
    """The arguments of a patch request."""

    body: Document
    type: str


async def apply_any_size(client: Client, manifest: Manifest, live: Any) -> str:
    """Apply a manifest of any size, and return "created", "configured" or "unchanged". Raises ApiError."""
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
    """Return the manifest in an object's last-applied annotation, or an empty dict."""
    if live is None:
        return {}
    text = live.metadata.annotations.get(LAST_APPLIED, "")
    try:
        return dict(json.loads(text))
    except ValueError, TypeError:
        return {}


def patch_between(last: Document, document: Document, live: Any) -> Patch:
    """Return the three-way patch from ``last`` to ``document``, without updating the last-applied annotation."""
    current = copy_of(live)
    current.metadata.annotations[LAST_APPLIED] = json.dumps(last)
    body, patch_type = create_patch(Manifest(live, document), current)
    metadata = body.setdefault("metadata", {})
    annotations = metadata.setdefault("annotations", {})
    annotations.pop(LAST_APPLIED, None)
    return Patch(body, patch_type)


def _abridge(document: Document) -> Document:
    other_annotations = json.dumps(document["metadata"].get("annotations"))
    available_bytes = ANNOTATIONS_BYTES_MAX - len(other_annotations)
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
    if isinstance(value, str) and len(value) > TEXT_CHARACTERS_MAX:
        return ""
    return value
