"""Makes Python run each file of a checkout at the path that git tracks: ``ctl/main.py`` for ``knarr.ctl.main``.

The links in ``knarr``, such as ``knarr/ctl``, are for editors and type checkers. If Python followed them, each file
would have a second path, and tracebacks, breakpoints and coverage would use that one.
"""
# ruff: noqa: PTH114, PTH120 -- pathlib takes long to load

import os
from _frozen_importlib_external import PathFinder  # importlib.machinery has it too, but is not loaded yet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

DIRECTORY = os.path.dirname(os.path.dirname(__file__))
"""The directory of the package ``knarr``."""


class RealDirectories:
    """An import hook that finds the linked packages beside ``knarr``. Their modules are then found there, too."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> "ModuleSpec | None":
        parent, _, package = name.rpartition(".")
        if parent != "knarr" or not os.path.islink(f"{DIRECTORY}/{package}"):
            return None
        return PathFinder.find_spec(name, [os.path.dirname(DIRECTORY)])
