"""Marks: small files with what changed since a container's pod was created: its name, its limits, a stop by the user,
and its restarts.

Each is a small file in the container's folder that is replaced by a rename, so a crash leaves the old one or the new.
"""

import json
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from ctl.container.restarts import Marks
from ctl.container.spec import Spec
from knarr.files import replace_file

NAME, CHANGES, STOPPED, RESTARTS = "name", "changes", "stopped", "restarts"


def spec_now(folder: Path, spec: Spec) -> Spec:
    """The current specification of a container, with all changes since its pod was made."""
    with suppress(FileNotFoundError, ValueError):
        changes = json.loads((folder / CHANGES).read_text())
        spec = replace(spec, **{name: value for name, value in changes.items() if name in Spec.__dataclass_fields__})
    with suppress(FileNotFoundError):
        spec = replace(spec, name=(folder / NAME).read_text())
    return spec


def change(folder: Path, changes: dict[str, Any]) -> None:
    """Change fields of the specification permanently."""
    with suppress(FileNotFoundError, ValueError):
        changes = {**json.loads((folder / CHANGES).read_text()), **changes}
    replace_file(folder / CHANGES, json.dumps(changes))


def read(folder: Path) -> Marks:
    """The marks that decide about restarts."""
    stopped_at, restarts, delay_ms = 0, 0, 0
    with suppress(FileNotFoundError, ValueError):
        stopped_at = int((folder / STOPPED).read_text())
    with suppress(FileNotFoundError, ValueError):
        restarts, delay_ms = map(int, (folder / RESTARTS).read_text().split())
    return Marks(stopped_at, restarts, delay_ms)


def stop(folder: Path, at: int = 0) -> None:
    """Record that the user has stopped the container, now or ``at``, so that it is not restarted automatically. If it
    is gone, do nothing."""
    with suppress(FileNotFoundError):
        replace_file(folder / STOPPED, str(at or time.time_ns()))


def begin(folder: Path, marks: Marks) -> None:
    """Record that the container is about to be started; ``marks`` tell of the restarts before."""
    if marks.restarts or marks.delay_ms:
        replace_file(folder / RESTARTS, f"{marks.restarts} {marks.delay_ms}")
    else:
        (folder / RESTARTS).unlink(missing_ok=True)
    (folder / STOPPED).unlink(missing_ok=True)
