"""Detect other packages that have the names of ours, which are common words, and that Python imports instead.

This file imports only the standard library, and programs run it by its path: any import by name could load the
foreign package.
"""

import os
import sys
from collections.abc import Iterable
from importlib.machinery import PathFinder

NAMES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
HOME = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))  # noqa: PTH120 - quicker than pathlib to load
"""The directory that contains all our packages."""


def foreign(names: Iterable[str] = NAMES) -> dict[str, str]:
    """Return those of ``names`` that Python resolves to a package outside HOME, each with that package's location."""
    places = {name: _place(name) for name in names}
    return {name: place for name, place in places.items() if place and not _is_at_home(place)}


def sentence(places: dict[str, str], directory: str, python_path: str) -> str:
    """Return the error message: what is wrong and how to fix it. Empty when ``places`` is empty. Pure.

    Args:
        places: the result of :func:`foreign`.
        directory: the working directory.
        python_path: the value of PYTHONPATH.
    """
    for name, place in places.items():
        where = os.path.dirname(place)  # noqa: PTH120
        listed = next((entry for entry in python_path.split(os.pathsep) if entry and _same(entry, where)), "")
        if listed:
            remedy = f"take {listed} out of PYTHONPATH"
        elif _same(where, directory):
            remedy = "run this in another directory, or rename that one"
        else:
            remedy = "install knarr into an environment of its own, as 'pipx install' does"
        return f"knarr has a package '{name}', but Python finds another one of that name, {place}: {remedy}"
    return ""


def complaint(names: Iterable[str] = NAMES) -> str:
    """Return the error message for this process, which imports ``names``; empty when it finds ours."""
    return sentence(foreign(names), os.getcwd(), os.environ.get("PYTHONPATH", ""))  # noqa: PTH109


def check(*names: str) -> None:
    """Exit with the error message if Python would import a foreign package for one of ``names``."""
    if text := complaint(names):
        sys.exit(f"error: {text}")


def shared() -> dict[str, str]:
    """Return our packages into whose directories another distribution has installed files, each with that
    distribution's name. Slow: it reads the metadata of all installed distributions."""
    from importlib import metadata

    owners = {}
    for each in metadata.distributions():
        if _same(str(each.locate_file("")), HOME):
            files = f"\n{each.read_text('RECORD') or ''}"
            names = [name for name in NAMES if f"\n{name}/" in files]
            if names and (distribution := each.metadata["Name"]) != "knarr":
                owners.update(dict.fromkeys(names, distribution))
    return owners


def explanation() -> str:
    """Explain why a module of ours cannot be imported. Empty if no other package is the cause."""
    if text := complaint():
        return text
    for name, distribution in shared().items():
        remedy = f"run '{sys.executable} -m pip uninstall {distribution}', then install knarr again"
        return f"the package {distribution} has written into the same directory '{name}' as knarr: {remedy}"
    return ""


def stale(home: str = HOME) -> str:
    """Explain that code must be generated again, because a checkout has changed. Empty if that is not so."""
    generated, sources = os.path.join(home, "protos", "fields.tsv"), []  # noqa: PTH118
    if os.path.exists(os.path.join(home, "pyproject.toml")):  # noqa: PTH110, PTH118 - else it is no checkout
        for directory, _, names in os.walk(os.path.dirname(generated)):  # noqa: PTH120
            sources += [os.path.join(directory, name) for name in names if name.endswith(".proto")]  # noqa: PTH118
    changed_at = max(map(_written_at, sources), default=0.0)
    if changed_at <= _written_at(generated):
        return ""
    return (
        f"the files in {os.path.dirname(generated)} are newer than the code that is made from them: "  # noqa: PTH120
        f"run '{sys.executable} -m pip install --editable {home}'"
    )


def _written_at(path: str) -> float:
    try:
        return os.stat(path).st_mtime  # noqa: PTH116
    except FileNotFoundError:
        return 0.0


def _place(name: str) -> str:
    """Return the directory or file that ``import name`` loads; empty when there is none."""
    if name in sys.modules:
        spec = sys.modules[name].__spec__
    else:
        spec = PathFinder.find_spec(name)
    if spec is None:
        return ""
    return next(iter(spec.submodule_search_locations or ()), spec.origin or "")


def _is_at_home(place: str) -> bool:
    return _same(os.path.dirname(place), HOME)  # noqa: PTH120


def _same(one: str, other: str) -> bool:
    return os.path.realpath(one) == os.path.realpath(other)
