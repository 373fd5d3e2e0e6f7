"""Keeps the list of a node's *differences*: what a script has asked for that only a node of the real kind would do.

Whichever process notices a difference that will probably break the script adds a file to a directory of the kubelet.
The kubelet publishes these files as events and in an annotation of the Node, where ``ctl why`` finds them. A difference
stays on the list until the cluster is deleted.
"""

import hashlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from knarr.containers.kind import REAL_KIND
from knarr.storage.files import replace_file

DIRECTORY = "differences"
REASON = "NeedsRealKind"
ANNOTATION = "knarr.dev/needs-real-kind"
"""The annotation of a Node that lists its differences, one on each line."""
UNREAD_ANNOTATION = "knarr.dev/unread-data"
"""The annotation of a ConfigMap that nothing reads. Its value is the digest of the ConfigMap's original data."""
COUNT_MAX = 50
LENGTH_MAX = 500


def record(kubelet: Path, texts: Iterable[str]) -> None:
    """Add differences to the list of the node whose kubelet has the directory ``kubelet``. Raises OSError."""
    directory = kubelet / DIRECTORY
    directory.mkdir(parents=True, exist_ok=True)
    for text in texts:
        line = " ".join(text.split())[:LENGTH_MAX].encode(errors="replace")
        path = directory / f"{hashlib.sha256(line).hexdigest()[:16]}.txt"
        if not path.exists() and len(list(directory.iterdir())) < COUNT_MAX:
            replace_file(path, line, 0o644, durable=False, shared=True)


def read(kubelet: Path) -> list[str]:
    """Return a node's differences in alphabetical order, or an empty list if they cannot be read."""
    with suppress(OSError):
        texts = (path.read_text("utf-8", "replace") for path in (kubelet / DIRECTORY).glob("*.txt"))
        return sorted(filter(None, texts))
    return []


def warning(texts: Iterable[str]) -> str:
    """Return the warning that lists differences and says how to run the real kind. Pure."""
    items = (f"  - {text}" for text in dict.fromkeys(texts))
    return "\n".join(["WARNING: this script probably needs the real kind:", *items, REAL_KIND])


def digest_of(data: Mapping[str, str]) -> str:
    """Return the value of ``UNREAD_ANNOTATION`` for the data of a ConfigMap. Pure."""
    return hashlib.sha256(ascii(sorted(data.items())).encode()).hexdigest()[:16]
