"""Locates host programs, and detects whether each is an ELF file, a script, BusyBox or a Python interpreter."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.images.errors import HostProgramError
from knarr.cri_runtime.images.host.certificates import TrustStore

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PYTHON = re.compile(r"python(?:\d+(?:\.\d+)?t?)?\Z")
_QUERY_TIMEOUT_S = 30.0
_SHEBANG_BYTES_MAX = 256
_QUERY_SCRIPT = """
import json, os, sys
try:
    import _ssl
    trusted = _ssl.get_default_verify_paths()[1::2]
except ImportError:
    trusted = ["", ""]
print(json.dumps({"program": sys._base_executable or sys.executable, "library": os.path.dirname(os.__file__),
                  "path": sys.path, "tag": sys.implementation.cache_tag, "trusted": trusted}))
"""


@dataclass(frozen=True)
class Program:
    """A program: its name as given, and the path where it was found."""

    name: str
    path: str
    """The program's absolute path, with symbolic links unresolved."""


@dataclass(frozen=True)
class PythonHome:
    """The real paths of a Python interpreter and its standard library, even if a shim or venv was specified."""

    program: str
    library: str
    search_path: tuple[str, ...]
    cache_tag: str
    """The interpreter's tag in the names of ``.pyc`` files, such as ``cpython-311``."""
    trust_store: TrustStore
    """The default CA paths of the interpreter's OpenSSL, which may be linked statically."""


def find_program(name: str, search: str) -> Program:
    """Find ``name`` on the search path; an absolute path is used directly. Raises HostProgramError."""
    if "/" in name and not name.startswith("/"):
        raise HostProgramError(f'"{name}": specify a name to search for, or an absolute path')
    path = shutil.which(name, path=search or DEFAULT_PATH)
    if path is None or not Path(path).is_file():
        where = "" if name.startswith("/") else f" in {search or DEFAULT_PATH}"
        raise HostProgramError(f'no program "{name}"{where}; is it installed?')
    return Program(os.path.basename(name), os.path.abspath(path))  # noqa: PTH100, PTH119


def is_python(program: Program) -> bool:
    """Whether the program has the name of a Python interpreter."""
    return _PYTHON.match(program.name) is not None


def query_python(program: Program, environment: Mapping[str, str]) -> PythonHome:
    """Run the interpreter to find its real paths: it may be a venv's link or a version manager's shim.

    It gets only ``environment`` and HOME, and imports no installed package. Raises HostProgramError.
    """
    try:
        result = subprocess.run(
            [program.path, "-I", "-S", "-c", _QUERY_SCRIPT],
            env={**environment, "HOME": os.environ.get("HOME", "/root")},
            cwd="/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_QUERY_TIMEOUT_S,
            check=True,
        )
        info = json.loads(result.stdout)
        trust_store = TrustStore(*info["trusted"])
        return PythonHome(info["program"], info["library"], tuple(info["path"]), info["tag"], trust_store)
    except subprocess.CalledProcessError as err:
        lines = err.stderr.strip().splitlines() or [f"exit code {err.returncode}"]
        remedy = "check that it starts in your shell, with LD_LIBRARY_PATH if it needs that"
        raise HostProgramError(f"cannot determine the library path of {program.path}: {lines[-1]}; {remedy}") from err
    except (OSError, subprocess.TimeoutExpired, ValueError, KeyError) as err:
        raise HostProgramError(f"cannot determine the library path of {program.path}: {err}") from err


def applets_of(busybox: Program, environment: Mapping[str, str]) -> list[str]:
    """The names of a BusyBox's applets. Raises HostProgramError if it does not list them."""
    try:
        result = subprocess.run([busybox.path, "--list"], env=environment, capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError) as err:
        raise HostProgramError(f"cannot list the applets of {busybox.path}: {err}") from err
    return result.stdout.split()


def interpreter_of(path: str) -> list[str]:
    """Return the words of a script's ``#!`` line, or an empty list if the file has no such line."""
    with open(path, "rb") as file:  # noqa: PTH123
        line = file.read(_SHEBANG_BYTES_MAX).partition(b"\n")[0]
    return os.fsdecode(line[2:]).split() if line.startswith(b"#!") else []
