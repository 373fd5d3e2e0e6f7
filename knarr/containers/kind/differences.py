"""Record the incompatibilities with real kind that a script has run into on a node.

Any process that detects an incompatibility writes a file in the kubelet's directory. The kubelet publishes these files
as events and as a Node annotation, which ``ctl why`` reads. They remain until the cluster is deleted.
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
"""The Node annotation that lists detected incompatibilities with real kind, one per line."""
UNREAD_ANNOTATION = "knarr.dev/unread-data"
"""An annotation for placeholder ConfigMaps. It holds a digest of the original data, so that edits can be detected."""
COUNT_MAX = 50
LENGTH_MAX = 500
ROOTLESS_LIMITS = (
    "Without root, the real kind needs cgroup v2 and subordinate IDs ('ctl doctor' checks both), and this host cannot "
    "reach the addresses of its nodes either."
)


def record(kubelet: Path, texts: Iterable[str]) -> None:
    """Save messages about incompatibilities with real kind in a node's kubelet directory. Raises OSError."""
    directory = kubelet / DIRECTORY
    directory.mkdir(parents=True, exist_ok=True)
    for text in texts:
        line = " ".join(text.split())[:LENGTH_MAX].encode(errors="replace")
        path = directory / f"{hashlib.sha256(line).hexdigest()[:16]}.txt"
        if not path.exists() and len(list(directory.iterdir())) < COUNT_MAX:
            replace_file(path, line, 0o644, durable=False, shared=True)


def read(kubelet: Path) -> list[str]:
    """Return a node's recorded incompatibilities with real kind, sorted. Return [] if they cannot be read."""
    with suppress(OSError):
        texts = (path.read_text("utf-8", "replace") for path in (kubelet / DIRECTORY).glob("*.txt"))
        return sorted(filter(None, texts))
    return []


def warning(texts: Iterable[str], is_rootless: bool) -> str:
    """Format a warning that lists incompatibilities and explains how to run real kind."""
    items = (f"  - {text}" for text in dict.fromkeys(texts))
    advice = [REAL_KIND, ROOTLESS_LIMITS] if is_rootless else [REAL_KIND]
    return "\n".join(["WARNING: this script probably needs the real kind:", *items, *advice])


def digest_of(data: Mapping[str, str]) -> str:
    """Return a short digest of a ConfigMap's data, used to detect edits."""
    return hashlib.sha256(ascii(sorted(data.items())).encode()).hexdigest()[:16]
