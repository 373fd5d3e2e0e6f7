"""Lets programs import knarr's packages by short names, such as ``control`` for ``knarr.control``.

A stub package for each short name sits at the end of ``sys.path`` and calls :func:`resolve`. Any other installed
package with that name takes precedence. knarr's own code never uses the short names. docs/internals/packages.md
describes the layout.

Being last on ``sys.path`` is not enough to give other packages precedence. Python would still prefer a stub to a
directory without ``__init__.py``, and to a project that is installed in editable mode through an import hook. For the
same reason, ``importlib.util.find_spec("protos")`` can return the stub even if ``import protos`` loads another project.

If no other package has the name, ``control.client`` becomes the same module object as ``knarr.control.client``, so no
class is defined twice.
"""
# ruff: noqa: PTH118, PTH120 -- pathlib takes long to load

from __future__ import annotations

import os
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, module_from_spec, spec_from_file_location

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import CodeType, ModuleType

PACKAGES = ("protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
"""The subpackages of ``knarr`` that can also be imported without the ``knarr.`` prefix.

Each is a top-level directory in the repository.
"""
DIRECTORY = os.path.dirname(os.path.dirname(__file__))
"""The directory of the package ``knarr``."""


def full_name(module: str) -> str:
    """Expand a short module name such as ``proxy.worker`` to ``knarr.proxy.worker``. Other names are unchanged."""
    return f"knarr.{module}" if module.partition(".")[0] in PACKAGES else module


def python_command(stored: Sequence[str]) -> list[str]:
    """Build a command line from saved Python arguments such as ``-m cri_runtime.engine``.

    Short module names get the ``knarr.`` prefix, so that no other package can shadow them.
    """
    return [sys.executable, "-P", *map(full_name, stored)]


def resolve(name: str) -> None:
    """Replace the stub package ``name`` with another installed module of that name, or else with knarr's package."""
    stand_in = sys.modules.pop(name)
    other = _find_other(name, os.path.dirname(stand_in.__path__[0]))
    if other is None or not _has_code(other):
        sys.meta_path.insert(0, _Submodules(name))
    spec = other or _own_spec(name)
    sys.modules[name] = module_from_spec(spec)
    if other is not None and other.loader is not None:
        other.loader.exec_module(sys.modules[name])


def _find_other(name: str, stand_ins: str) -> ModuleSpec | None:
    """Find the module that Python would import as ``name`` if knarr's own directories were not on ``sys.path``."""
    own = {os.path.realpath(stand_ins), os.path.dirname(os.path.realpath(os.path.join(DIRECTORY, name)))}
    path = [entry for entry in sys.path if isinstance(entry, str) and os.path.realpath(entry) not in own]
    for finder in sys.meta_path:
        if finder is PathFinder:
            spec = PathFinder.find_spec(name, path)
        else:
            spec = finder.find_spec(name, None) if hasattr(finder, "find_spec") else None
        # An import hook, such as that of pytest, searches all of sys.path and can return the stand-in again.
        if spec is not None and not _is_package_in(spec, own):
            return spec
    return None


def _is_package_in(spec: ModuleSpec, directories: set[str]) -> bool:
    if spec.origin is None:
        return False
    package = os.path.dirname(os.path.realpath(spec.origin))
    return os.path.dirname(package) in directories


def _has_code(spec: ModuleSpec) -> bool:
    """Return whether ``spec`` is a real module, rather than a directory that contains no Python code."""
    if spec.origin is not None or spec.submodule_search_locations is None:
        return True
    for location in spec.submodule_search_locations:
        for _, _, files in os.walk(location):
            if any(file.endswith((".py", ".so")) for file in files):
                return True
    return False


def _own_spec(name: str) -> ModuleSpec:
    """Return an import spec for knarr's real package directory, so that the package's data files can be found."""
    spec = spec_from_file_location(name, os.path.realpath(os.path.join(DIRECTORY, name, "__init__.py")))
    assert spec is not None
    return spec


class _Submodules:
    """An import hook that makes ``control.client`` an alias of ``knarr.control.client``, so that it loads only once."""

    def __init__(self, package: str) -> None:
        self._prefix = f"{package}."

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith(self._prefix):
            return None
        if (real := find_spec(full_name(name))) is None:
            return None
        spec = ModuleSpec(name, self, origin=real.origin)  # type: ignore[arg-type]  # importlib.abc takes long to load
        spec.submodule_search_locations = real.submodule_search_locations
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(full_name(module.__name__))

    def get_code(self, name: str) -> CodeType:
        """Return the real module's code object, which ``python -m`` needs."""
        from importlib.machinery import SourceFileLoader

        real = find_spec(full_name(name))
        assert real is not None and isinstance(real.loader, SourceFileLoader)
        code = real.loader.get_code(real.name)
        assert code is not None
        return code
