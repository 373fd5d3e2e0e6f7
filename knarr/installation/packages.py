"""Describes where knarr's packages are, and builds command lines that run knarr's modules."""
# ruff: noqa: PTH120 -- pathlib takes long to load

import os
import sys
from collections.abc import Sequence

PACKAGES = ("protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
"""The subpackages of ``knarr`` that are top-level directories in the repository."""
DIRECTORY = os.path.dirname(os.path.dirname(__file__))
"""The directory of the package ``knarr``."""


def python_command(stored: Sequence[str]) -> list[str]:
    """Build a command line from Python arguments that were stored on disk, such as ``-m cri_runtime.engine``.

    A pod's metadata stores knarr's module names without the ``knarr.`` prefix, so this function adds the prefix.
    """
    words = (f"knarr.{word}" if word.partition(".")[0] in PACKAGES else word for word in stored)
    return [sys.executable, "-P", *words]
