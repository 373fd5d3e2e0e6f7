"""Makes Python load the files of a source checkout from their real paths, such as ``ctl/main.py``.

Symlinks such as ``knarr/ctl`` exist for editors and type checkers. If Python followed them, tracebacks, breakpoints and
coverage would use paths that git does not track.
"""
# ruff: noqa: PTH114, PTH120 -- pathlib takes long to load

import os
import sys

# importlib.machinery has the same classes, but is not loaded yet.
from _frozen_importlib_external import FileFinder, PathFinder, SourceFileLoader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType


def use_real_directories(directory: str) -> None:
    """Install an import finder that bypasses the symlinks in ``directory``.

    Import hooks such as pytest's use it too.
    """
    sys.path_importer_cache[directory] = _Finder(directory, (SourceFileLoader, [".py"]))


class _Finder(FileFinder):
    """An import finder that loads a symlinked subpackage of ``knarr`` from its real top-level directory."""

    def find_spec(self, fullname: str, target: "ModuleType | None" = None) -> "ModuleSpec | None":
        name = fullname.rpartition(".")[2]
        if os.path.islink(f"{self.path}/{name}"):
            return PathFinder.find_spec(fullname, [os.path.dirname(self.path)])
        return super().find_spec(fullname, target)
