"""Describes where knarr's packages are, and builds the commands for module names that are stored on disk."""
# ruff: noqa: PTH120 -- pathlib takes long to load

import os
import sys
from collections.abc import Sequence

PACKAGES = ("protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
"""The subpackages of ``knarr`` that are top-level directories in the repository."""
DIRECTORY = os.path.dirname(os.path.dirname(__file__))
"""The directory of the package ``knarr``."""


def python_command(stored: Sequence[str]) -> list[str]:
    """Build a command line from stored Python arguments, such as the engine's identity ``-m cri_runtime.engine``.

    A pod's metadata on disk names knarr's modules without the ``knarr.`` prefix, so this function adds it.
    """
    words = (f"knarr.{word}" if word.partition(".")[0] in PACKAGES else word for word in stored)
    return [sys.executable, "-P", *words]
