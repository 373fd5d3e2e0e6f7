"""Warns about kustomizations that ctl accepts, but that kustomize rejects or builds differently."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from typing import Any

from knarr.containers.leniencies import WARNING
from knarr.ctl.lib.kustomize.files import is_inline
from knarr.ctl.lib.parsing import cli
from knarr.formats.yaml_reader import Member


class Difference(Enum):
    """A known difference from kustomize, described by kustomize's behavior and a suggested fix.

    They are also listed in docs/reference/compatibility.md.
    """

    PROTOCOL = (
        "ignores the patch of a port if only the patch or only the original specifies a protocol",
        "set the protocol in both",
    )
    MERGE_KEY = "drops list items whose merge key is missing or repeated", "give each item a unique key"
    DIRECTIVE = "refuses an unknown $patch", "use merge, replace or delete"
    UNNAMED_PATCH = (
        "refuses a patch without kind and metadata.name",
        "add both fields (if the patch has a target, any name works)",
    )
    FLOW_PATCH = "refuses a patch that starts with [ and is not JSON", "quote its strings"
    EMPTY_PATCH = "refuses patchesStrategicMerge without any patch", "remove the field"
    JSON_6902 = "refuses patchesJson6902 without operations or a target name", "use the patches field instead"
    KEY_TYPE = "refuses a key that is a number or a boolean", "quote it"
    DATE = "turns a date into a timestamp", "quote it"
    SEPARATOR = "drops or refuses a document that starts on the line of its ---", "start the document on the next line"
    ENCODING = "refuses an env file in UTF-16", "save it as UTF-8"
    INLINE = "refuses an inline object in resources", "move it to a file"
    DIRECTORY = "refuses a base that is an absolute path or a parent directory", "use a relative path to a sibling"
    EMPTY = "refuses an empty kustomization", "add 'resources: []'"
    SORT = "refuses sortOptions without an order, and legacySortOptions with fifo", "set 'order: legacy'"
    CLAIM_LABELS = "refuses includeVolumeClaimTemplates up to version 5.8", "use includeTemplates"

    def warn(self, source: object) -> None:
        """Print the warning for a file or an object."""
        behavior, remedy = self.value
        cli.echo(f"{WARNING}{source}: kustomize {behavior}; {remedy}", err=True)


def in_settings(settings: Mapping[str, Any]) -> Iterator[Difference]:
    """Yield the portability warnings for a kustomization's top-level fields."""
    if not settings.keys() - {"apiVersion", "kind"}:
        yield Difference.EMPTY
    options = settings.get("sortOptions")
    if options is not None and options.get("order") != "legacy" and options != {"order": "fifo"}:
        yield Difference.SORT
    if any("includeVolumeClaimTemplates" in entry for entry in settings.get("labels", ())):
        yield Difference.CLAIM_LABELS
    if any(map(is_inline, settings.get("resources", ()))):
        yield Difference.INLINE


def in_patch(target: Mapping[str, str], text: str, documents: Sequence[Any], is_6902: bool) -> Iterator[Difference]:
    """Yield the portability warnings for an entry of ``patches`` or ``patchesJson6902``."""
    objects = [document for document in documents if isinstance(document, dict)]
    if is_6902 and (objects or not target.get("name")):
        yield Difference.JSON_6902
    if not all(
        obj.get("kind") and isinstance(obj.get("metadata"), dict) and "name" in obj["metadata"] for obj in objects
    ):
        yield Difference.UNNAMED_PATCH
    if text.startswith("["):
        try:
            json.loads(text)
        except ValueError:
            yield Difference.FLOW_PATCH


def in_list(old: Sequence[Any], patch: Sequence[Any], key: str, keys: Sequence[str]) -> Iterator[Difference]:
    """Yield the portability warnings for a list merge. ``keys`` are all merge keys, and ``key`` is the primary key."""
    if not patch and not any(key in item for item in old):
        return
    for items in (old, patch):
        identities = {repr([item.get(name) for name in keys]) for item in items if key in item}
        if len(identities) < len(items):
            yield Difference.MERGE_KEY
    for item in patch if "protocol" in keys else ():
        if any(port.get(key) == item.get(key) and ("protocol" in port) != ("protocol" in item) for port in old):
            yield Difference.PROTOCOL


def in_member(member: Member) -> Iterator[Difference]:
    """Yield the portability warnings for a key-value pair in a YAML mapping."""
    key, value = member
    if not isinstance(key.value, str):
        yield Difference.KEY_TYPE
    if not value.style and re.fullmatch(r"\d{4}-\d\d?-\d\d?", value.text):
        yield Difference.DATE
