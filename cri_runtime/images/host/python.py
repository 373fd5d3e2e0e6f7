"""Select the files of a Python installation that programs need: the standard library without its tests and tools."""

import os
from collections.abc import Iterator
from pathlib import Path

from knarr.cri_runtime.images.host.layout import Layout
from knarr.cri_runtime.images.host.libraries import Libraries
from knarr.cri_runtime.images.host.programs import PythonHome

_EXCLUDED = frozenset(
    [
        "test",
        "tests",
        "idlelib",
        "ensurepip",
        "turtledemo",
        "turtle.py",
        "tkinter",
        "lib2to3",
        "pydoc_data",
        "site-packages",
        "dist-packages",
    ]
)
_EXCLUDED_PREFIXES = ("config-", "_test", "_tkinter.", "xxlimited", "_xxtestfuzz", "_ctypes_test.")
MANYLINUX_LIBRARIES = (
    *("libc.so.6", "libm.so.6", "libmvec.so.1", "libdl.so.2", "librt.so.1", "libpthread.so.0", "libutil.so.1"),
    *("libresolv.so.2", "libnsl.so.1", "libanl.so.1", "libgcc_s.so.1", "libstdc++.so.6", "libatomic.so.1"),
    *("libz.so.1", "libexpat.so.1", "libglib-2.0.so.0", "libgobject-2.0.so.0", "libgthread-2.0.so.0"),
    *("libGL.so.1", "libX11.so.6", "libXext.so.6", "libXrender.so.1", "libICE.so.6", "libSM.so.6"),
)
"""The libraries that a manylinux wheel may link to without bundling them. Source: PEP 600, and auditwheel's policy."""


def add_python(layout: Layout, home: PythonHome, libraries: Libraries) -> Iterator[str]:
    """Add the standard library, and yield its extension modules. The caller adds the libraries that these load.

    Extension modules that cannot be loaded on this host are omitted. Compiled modules are included if they match the
    interpreter; otherwise every container would compile the modules again at each start.
    """
    for directory in (home.library, *_extra_directories(home)):
        for path in layout.add_tree(directory, lambda parent, name: _should_include(parent, name, home, libraries)):
            if path.endswith(".so"):
                yield path


def _extra_directories(home: PythonHome) -> list[str]:
    """Directories of the module path outside the standard library (Fedora has another libdir)."""
    inside = (home.library, home.library.rstrip("/") + "/")
    return [p for p in home.search_path if p != inside[0] and not p.startswith(inside[1]) and Path(p).is_dir()]


def _should_include(directory: str, name: str, home: PythonHome, libraries: Libraries) -> bool:
    if name in _EXCLUDED or name.startswith(_EXCLUDED_PREFIXES) or name.endswith((".a", ".exe")):
        return False
    if directory.endswith("/__pycache__"):
        return _is_usable_bytecode(directory, name, home)
    if name.endswith(".so"):
        return not libraries.closure([f"{directory}/{name}"], program=home.program).missing
    return True


def _is_usable_bytecode(directory: str, name: str, home: PythonHome) -> bool:
    """Whether a file is an unoptimized compiled module of this interpreter, and its source is included."""
    stem, _, ending = name.partition(".")
    source = f"{stem}.py"
    if ending != f"{home.cache_tag}.pyc" or source in _EXCLUDED or source.startswith(_EXCLUDED_PREFIXES):
        return False
    return os.path.exists(f"{os.path.dirname(directory)}/{source}")  # noqa: PTH110, PTH120
