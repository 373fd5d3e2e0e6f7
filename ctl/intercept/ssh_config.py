"""Keeps ssh and git working under ``ctl intercept`` in a rootless cluster.

Inside a user namespace, root's files appear to belong to an unknown user, and ssh refuses to include such config files.
This module covers each of them with a copy that the user owns.
"""

import glob
import os
import re
from contextlib import suppress
from pathlib import Path

from knarr.ctl.intercept.mounts import ETC, OVERFLOW_UID, Shadows
from knarr.linux.constants import MS_BIND
from knarr.linux.mount import mount

_INCLUDE = re.compile(r"^\s*include[\s=]+(.*)", re.IGNORECASE | re.MULTILINE)


def copy_included_files(home: str, shadows: Shadows) -> None:
    """Mount a user-owned copy over each ssh config file that belongs to another user. Raises OSError."""
    files: set[Path] = set()
    for config in (ETC / "ssh/ssh_config", Path(home, ".ssh/config")):
        _collect(config, config.parent, files)
    for number, file in enumerate(sorted(files)):
        if file.stat().st_uid == OVERFLOW_UID:
            copy = ETC / f".ssh_config.{number}"
            shadows.make_mount_point(copy, is_directory=False)
            copy.write_bytes(file.read_bytes())
            mount(str(copy), str(file), "", MS_BIND)


def _collect(config: Path, directory: Path, files: set[Path]) -> None:
    """Add ``config`` and everything it includes to ``files``. Relative includes are resolved against ``directory``."""
    with suppress(OSError):
        file = config.resolve()
        if file in files or not file.is_file():
            return
        text = file.read_text(errors="replace")
        files.add(file)
        for pattern in " ".join(_INCLUDE.findall(text)).split():
            absolute = directory / os.path.expanduser(pattern.strip('"'))  # noqa: PTH111 - Path may raise
            for name in glob.glob(str(absolute)):  # noqa: PTH207 - the pattern is absolute
                _collect(Path(name), directory, files)
