"""Makes Python run each file of a checkout at the path that git tracks: ``ctl/main.py`` for ``knarr.ctl.main``.

The links in ``knarr``, such as ``knarr/ctl``, are for editors and type checkers. If Python followed them, each file
would have a second path, and tracebacks, breakpoints and coverage would use that one.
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
    """Replace the finder for the directory of ``knarr``. Import hooks, such as that of pytest, ask this finder too."""
    sys.path_importer_cache[directory] = _Finder(directory, (SourceFileLoader, [".py"]))


class _Finder(FileFinder):
    """Finds a linked package beside ``knarr``. The package's modules are then found there, too."""

    def find_spec(self, fullname: str, target: "ModuleType | None" = None) -> "ModuleSpec | None":
        name = fullname.rpartition(".")[2]
        if os.path.islink(f"{self.path}/{name}"):
            return PathFinder.find_spec(fullname, [os.path.dirname(self.path)])
        return super().find_spec(fullname, target)
