"""Finds the examples. The repository has them in ``examples/``, which the build copies into the package."""

from pathlib import Path

from knarr.installation.release import HOME


def examples_dir() -> Path:
    """The directory with one subdirectory per example."""
    installed = HOME / "knarr/ctl/examples"
    return installed if installed.is_dir() else HOME / "examples"
