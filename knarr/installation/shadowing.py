"""Detect other packages that shadow knarr's top-level packages, whose names are common words.

This file imports only the standard library, and programs run it by its path: any import by name could load the
foreign package.
"""

import os
import sys
from collections.abc import Iterable
from importlib.machinery import PathFinder
from types import ModuleType

NAMES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
HOME = os.path.realpath(f"{__file__}/../../..")  # pathlib takes long to load
"""The directory that contains all our packages."""

_hidden_ctl: dict[str, ModuleType] = {}
"""Our modules of ``ctl``, while that name belongs to the program's own module."""


def find_shadowed(names: Iterable[str] = NAMES) -> dict[str, str]:
    """Return those of ``names`` that Python resolves to a package outside HOME, each with that package's location."""
    locations = {name: _locate(name) for name in names}
    return {name: location for name, location in locations.items() if location and not _is_in_install_dir(location)}


def format_error(places: dict[str, str], directory: str, python_path: str) -> str:
    """Return the error message: what is wrong and how to fix it. Empty when ``places`` is empty. Pure.

    Args:
        places: the result of :func:`find_shadowed`.
        directory: the working directory.
        python_path: the value of PYTHONPATH.
    """
    for name, location in places.items():
        parent = os.path.dirname(location)  # noqa: PTH120
        path_entry = next((entry for entry in python_path.split(os.pathsep) if entry and _same_path(entry, parent)), "")
        if path_entry:
            remedy = f"remove {path_entry} from PYTHONPATH"
        elif _same_path(parent, directory):
            remedy = "run the command in another directory, or rename that package"
        else:
            remedy = "install knarr into its own environment, for example with 'pipx install'"
        return f"knarr's package '{name}' is shadowed by {location}: {remedy}"
    return ""


def shadowing_error(names: Iterable[str] = NAMES) -> str:
    """Return the error message for this process, which imports ``names``; empty if none of them is shadowed."""
    return format_error(find_shadowed(names), os.getcwd(), os.environ.get("PYTHONPATH", ""))  # noqa: PTH109


def check(*names: str) -> None:
    """Exit with the error message if Python would import a foreign package for one of ``names``."""
    if text := shadowing_error(names):
        sys.exit(f"error: {text}")


def import_from_ctl(name: str) -> ModuleType:
    """Import a module of our package ``ctl``, even if the program has a module of that name, which stays in place.

    Ours are then in ``sys.modules`` only during this call, so their functions cannot import more of ``ctl`` later.
    """
    from importlib import import_module
    from importlib.util import module_from_spec

    if not find_shadowed(["ctl"]):
        return import_module(name)
    foreign = _pop_ctl()
    sys.modules.update(_hidden_ctl)
    try:
        if "ctl" not in sys.modules and (spec := PathFinder.find_spec("ctl", [HOME])) and spec.loader:
            sys.modules["ctl"] = module_from_spec(spec)
            spec.loader.exec_module(sys.modules["ctl"])
        return import_module(name)
    finally:
        _hidden_ctl.update(_pop_ctl())
        sys.modules.update(foreign)


def _pop_ctl() -> dict[str, ModuleType]:
    return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == "ctl"}


def find_shared_directories() -> dict[str, str]:
    """Return our packages into whose directories another distribution has installed files, each with that
    distribution's name. Slow: it reads the metadata of all installed distributions."""
    from importlib import metadata

    owners = {}
    for dist in metadata.distributions():
        if _same_path(str(dist.locate_file("")), HOME):
            files = f"\n{dist.read_text('RECORD') or ''}"
            names = [name for name in NAMES if f"\n{name}/" in files]
            if names and (distribution := dist.metadata["Name"]) != "knarr":
                owners.update(dict.fromkeys(names, distribution))
    return owners


def explanation() -> str:
    """Explain why a knarr module cannot be imported. Empty if no other package is the cause."""
    if text := shadowing_error():
        return text
    for name, distribution in find_shared_directories().items():
        remedy = f"run '{sys.executable} -m pip uninstall {distribution}', then install knarr again"
        return f"the package {distribution} has installed files into knarr's directory '{name}': {remedy}"
    return ""


def stale_code_error(home: str = HOME) -> str:
    """Return an error message if a checkout's generated code is out of date; otherwise an empty string."""
    generated, sources = os.path.join(home, "protos", "fields.tsv"), []  # noqa: PTH118
    if os.path.exists(os.path.join(home, "pyproject.toml")):  # noqa: PTH110, PTH118 - only in a checkout
        for directory, _, names in os.walk(os.path.dirname(generated)):  # noqa: PTH120
            sources += [os.path.join(directory, name) for name in names if name.endswith(".proto")]  # noqa: PTH118
    changed_at = max(map(_mtime, sources), default=0.0)
    if changed_at <= _mtime(generated):
        return ""
    return (
        f"the files in {os.path.dirname(generated)} are newer than the code generated from them: "  # noqa: PTH120
        f"run '{sys.executable} -m pip install --editable {home}'"
    )


def _mtime(path: str) -> float:
    try:
        return os.stat(path).st_mtime  # noqa: PTH116
    except FileNotFoundError:
        return 0.0


def _locate(name: str) -> str:
    """Return the directory or file that ``import name`` loads; empty when there is none."""
    if name in sys.modules:
        spec = sys.modules[name].__spec__
    else:
        spec = PathFinder.find_spec(name)
    if spec is None:
        return ""
    return next(iter(spec.submodule_search_locations or ()), spec.origin or "")


def _is_in_install_dir(location: str) -> bool:
    return _same_path(os.path.dirname(location), HOME)  # noqa: PTH120


def _same_path(path: str, other: str) -> bool:
    return os.path.realpath(path) == os.path.realpath(other)
