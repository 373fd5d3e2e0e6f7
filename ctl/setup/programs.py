"""Provides the commands ``docker``, ``kubectl`` and the others, where the host lacks them."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.real_programs import find_real, is_stand_in, script_for
from knarr.ctl.setup.record import Entry, Record
from knarr.storage.files import replace_file

WRITER = "setup"


def default_directory() -> Path:
    """Return the directory of the PATH that holds ``ctl``, or else the one in which it is installed."""
    installed = Path(sys.executable).with_name("ctl")
    own = Path(sys.argv[0]) if Path(sys.argv[0]).name == "ctl" else installed
    for directory in filter(os.path.isabs, os.get_exec_path()):
        if (path := shutil.which("ctl", path=directory)) and Path(path).resolve() == own.resolve():
            return Path(directory)
    return own.absolute().parent


def provide(record: Record, names: Sequence[str], directory: Path, state_dir: Path | None) -> Iterator[str]:
    """Write a script for each missing program, and yield sentences about the result. Raises CtlError."""
    variables = {"KNARR_STATE_DIR": str(state_dir)} if state_dir else {}
    provided = []
    for name in names:
        path = directory / name
        is_ours = is_own_script(path)
        if not is_ours and (other := str(path) if os.path.lexists(path) else find_real(name)):
            yield f"Kept {other}, which is already installed."
            continue
        try:
            record.add(Entry("script", str(path)))
            replace_file(path, script_for(name, WRITER, hands_over=True, variables=variables), 0o755, shared=True)
        except OSError as err:
            remedy = "choose another directory with --dir, as in 'ctl setup --dir ~/.local/bin'"
            raise CtlError(f"cannot write to {directory}: {err.strerror}; {remedy}") from err
        if real := find_real(name):
            yield f"{path} hands over to {real}."
        else:
            provided.append(name)
    if provided:
        yield f"Provided in {directory}: {', '.join(provided)}."
        if state_dir:
            yield f"These commands use the state directory {state_dir}."
        if directory.resolve() not in (Path(entry).resolve() for entry in os.get_exec_path()):
            yield f'{directory} is not on your PATH. To add it, run: export PATH="{directory}:$PATH"'


def is_own_script(path: Path) -> bool:
    """Return whether ``ctl setup`` has written this file. A link to such a file is the user's."""
    return not path.is_symlink() and path.is_file() and is_stand_in(path, WRITER)


def refresh_shims(directory: Path) -> None:
    """Tell pyenv about the changes in one of its environments, because only its shims are on the user's PATH."""
    root = os.environ.get("PYENV_ROOT")
    if root and directory.is_relative_to(root) and shutil.which("pyenv"):
        subprocess.run(["pyenv", "rehash"], check=False)
