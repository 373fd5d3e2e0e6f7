"""A setuptools build step that generates the protobuf code and moves all packages under ``knarr``.

pyproject.toml registers :class:`BuildPy`, and docs/internals/packages.md describes the resulting layout.
"""

import shutil
import sys
from pathlib import Path

from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))  # setuptools loads this file alone, before the package is installed

import knarr  # noqa: E402
from knarr.installation.aliases import PACKAGES  # noqa: E402
from knarr.installation.windows import NEEDS_LINUX  # noqa: E402

if sys.platform == "win32":  # otherwise pip would fail later, with an error about a dependency
    sys.exit(NEEDS_LINUX)

SUFFIXES = (".py", ".pyi", ".proto", ".tsv", ".sh")
"""The extensions of the files to install. Files in a ``static`` directory are installed regardless."""
STAND_INS = "knarr/top_level_names"
PATH_FILE = "zz_knarr.pth"
"""The .pth file that adds top-level aliases such as ``ctl`` to ``sys.path``.

Python reads .pth files in alphabetical order, so this name lets other projects' packages take precedence.
"""
STAND_IN = '''\
"""Stands for knarr.{name}, unless another module has this name."""

from knarr.installation.aliases import resolve

resolve(__name__)
'''


class BuildPy(build_py):
    """Copies the packages into ``knarr`` for a wheel, or symlinks them there for an editable install."""

    def run(self) -> None:
        generate_protos()
        shutil.rmtree(self.build_lib, ignore_errors=True)  # Otherwise stale modules of an earlier build are installed.
        super().run()
        if self.editable_mode:
            link_packages(ROOT)
            return
        site = Path(self.build_lib)
        for name in PACKAGES:
            copy_package(name, site)
            write_stand_in(name, site)
        (site / PATH_FILE).write_text(f"{STAND_INS}\n")
        caches = shutil.ignore_patterns("__pycache__", ".*_cache", ".venv")
        shutil.copytree(ROOT / "examples", site / "knarr" / "ctl" / "examples", ignore=caches)


def generate_protos() -> None:
    knarr.__path__.append(str(ROOT))  # for a source archive without the link knarr/protos
    from knarr.protos.generate import generate

    generate(ROOT)


def link_packages(checkout: Path) -> None:
    """Recreate the package symlinks in ``knarr``, which an sdist omits and pip unzips as regular files."""
    for name in PACKAGES:
        link = checkout / "knarr" / name
        link.unlink(missing_ok=True)
        link.symlink_to(f"../{name}")


def copy_package(name: str, site: Path) -> None:
    for path in (ROOT / name).rglob("*"):
        if path.suffix in SUFFIXES or path.parent.name == "static":
            target = site / "knarr" / path.relative_to(ROOT)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, target)


def write_stand_in(name: str, site: Path) -> None:
    """Write a top-level package ``name`` as an alias of ``knarr.<name>``, with stubs for type checkers."""
    source = site / "knarr" / name
    stand_in = site / STAND_INS / name
    for path in source.rglob("*.py"):
        relative = path.relative_to(source)
        if relative.stem == "__main__" or relative == Path("__init__.py"):
            continue
        module = ".".join(("knarr", name, *relative.with_suffix("").parts)).removesuffix(".__init__")
        stub = stand_in / relative.with_suffix(".pyi")
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text(f"from {module} import *\n")
    (stand_in / "__init__.py").write_text(STAND_IN.format(name=name))
    (stand_in / "py.typed").touch()
