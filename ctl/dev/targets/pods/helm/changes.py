"""Decides whether an edit has changed a release, so that the others are not upgraded, and do not run their hooks.

A release is unchanged if it has the same flags and local files, and renders the same. The second test finds what a
chart takes from elsewhere: a new version in its repository, a new kind in the cluster, or a file beside the code.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.project.charts import sources_of
from knarr.ctl.dev.project.documents import key_of
from knarr.ctl.dev.targets.pods.objects.rules import with_encoded_data
from knarr.ctl.projects.watch.files import Index
from knarr.ctl.projects.watch.rules import reload_rules

Leaf = tuple[tuple[object, ...], str]
"""The path of a value, which begins with the key of its object, and the value as text."""


def hash_sources(release: Release) -> str:
    """A hash of a release's flags, and of the files that are watched for it."""
    digest = sha256(repr(release).encode(errors="backslashreplace"))
    for path in sorted(_watched_files(release)):
        with suppress(OSError):  # a directory, or a file that was removed meanwhile
            digest.update(os.fsencode(path) + sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def _watched_files(release: Release) -> set[Path]:
    return {path for rule in reload_rules(sources_of(release)) for path in Index(rule).stamps}


def renders_the_same(
    old: Sequence[Document],
    new: Sequence[Document],
    deployed: Sequence[Document],
    render: Callable[[], Sequence[Document]],
) -> bool:
    """Whether two previews differ only in generated values. Pure, except for ``render``, which makes a third one.

    A value is generated if it is new in each rendering, or if the chart now looks it up in the ``deployed`` objects.
    """
    before, after = _leaves(old), _leaves(new)
    if {path for path, _ in before} != {path for path, _ in after}:
        return False
    unknown = after - before - _leaves(deployed)
    return not unknown or unknown.isdisjoint(_leaves(render()))


def _leaves(documents: Sequence[Document]) -> set[Leaf]:
    return {leaf for item in documents for leaf in _walk(with_encoded_data(item), (key_of(item),))}


def _walk(value: object, path: tuple[object, ...]) -> Iterator[Leaf]:
    if isinstance(value, dict | list) and value:
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _walk(item, (*path, key))
    else:
        yield path, repr(value)
