"""A setuptools build step that generates the protobuf code and adds the examples. pyproject.toml registers it."""

import shutil
import sys
from pathlib import Path

from setuptools import find_namespace_packages
from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))  # setuptools loads this file alone, before the package is installed

from knarr.installation.windows import NEEDS_LINUX  # noqa: E402

if sys.platform == "win32":  # otherwise pip would fail later, with an error about a dependency
    sys.exit(NEEDS_LINUX)


class BuildPy(build_py):
    """Builds the package ``knarr``. Subpackages such as ``knarr.ctl`` are symlinks, which setuptools follows."""

    def run(self) -> None:
        for link in (ROOT / "knarr").iterdir():
            # When pip unpacks a zip archive, it turns symlinks into regular files. Restore the symlinks.
            if link.is_file() and (ROOT / link.name).is_dir():
                link.unlink()
                link.symlink_to(f"../{link.name}")
                self.packages = find_namespace_packages(ROOT, include=["knarr*"])
        from knarr.protos.generate import generate

        generate()
        shutil.rmtree(self.build_lib, ignore_errors=True)  # Otherwise stale modules of an earlier build are installed.
        super().run()
        if not self.editable_mode:
            caches = shutil.ignore_patterns("__pycache__", ".*_cache", ".venv")
            shutil.copytree(ROOT / "examples", Path(self.build_lib, "knarr/ctl/examples"), ignore=caches)
