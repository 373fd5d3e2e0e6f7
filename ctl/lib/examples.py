"""Finds the examples. The repository has them in ``examples/``, which the build copies into the package."""

from pathlib import Path

_PACKAGE = Path(__file__).resolve().parents[1]


def examples_dir() -> Path:
    """The directory with one subdirectory per example."""
    installed = _PACKAGE / "examples"
    return installed if installed.is_dir() else _PACKAGE.parent / "examples"
