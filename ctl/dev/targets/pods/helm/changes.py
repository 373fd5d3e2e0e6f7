"""Decides whether an edit has changed a Helm release, to avoid needless upgrades and hook runs.

A release is unchanged if its flags, local files and rendered output are the same. Comparing the output detects other
changes, such as a new version of a remote chart or a new kind in the cluster.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.project.charts import sources_of
from knarr.ctl.dev.project.documents import key_of
from knarr.ctl.dev.targets.pods.objects.rules import with_encoded_data
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.rules import reload_rules


class Leaf(NamedTuple):
    """A leaf value in a manifest, as text. ``path`` holds the object's key followed by the field path."""

    path: tuple[object, ...]
    text: str


def hash_sources(release: Release) -> str:
    """A hash of a release's flags, and of the files that are watched for it."""
    digest = sha256(repr(release).encode(errors="backslashreplace"))
    watched = {path for rule in reload_rules(sources_of(release)) for path in Index(rule).stamps}
    for path in sorted(watched):
        with suppress(OSError):  # a directory, or a file that was removed meanwhile
            content_digest = sha256(path.read_bytes()).digest()
            digest.update(os.fsencode(path) + content_digest)
    return digest.hexdigest()


def renders_the_same(
    old: Sequence[Document],
    new: Sequence[Document],
    deployed: Sequence[Document],
    render: Callable[[], Sequence[Document]],
) -> bool:
    """Return whether two renderings of a chart differ only in generated values, such as random passwords.

    A value counts as generated if it matches the ``deployed`` objects, or changes again in a third rendering made by
    ``render``.
    """
    before = _leaves(old)
    after = _leaves(new)
    if {leaf.path for leaf in before} != {leaf.path for leaf in after}:
        return False
    unknown = after - before - _leaves(deployed)
    if not unknown:
        return True
    third = _leaves(render())
    return unknown.isdisjoint(third)


def _leaves(documents: Sequence[Document]) -> set[Leaf]:
    return {leaf for item in documents for leaf in _walk(with_encoded_data(item), path=(key_of(item),))}


def _walk(value: object, path: tuple[object, ...]) -> Iterator[Leaf]:
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from _walk(item, (*path, key))
    elif isinstance(value, list) and value:
        for index, item in enumerate(value):
            yield from _walk(item, (*path, index))
    else:
        yield Leaf(path, repr(value))
