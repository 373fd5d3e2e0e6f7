"""Downloads what the tests of installations need, so that they run offline. tests/judges.sh runs this file.

That is conda-forge's Python, and the wheels of knarr's dependencies for each build of Python.
"""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).parents[2]
WHEELS = Path(sys.prefix, "wheels")
CONDA_PREFIX = Path(sys.prefix, "conda-python")
OTHER_DISTRIBUTIONS = ("control", "proxy.py", "protobuf==4.25.8")
"""Those that knarr must not disturb. The first two have the top-level names ``control`` and ``proxy``."""


def standalone_python() -> Path | None:
    """The newest Python of python-build-standalone that uv has installed, if knarr runs on it."""
    return max(Path.home().glob(".local/share/uv/python/cpython-3.1[5-9]*/bin/python3"), default=None)


def python_of(build: str) -> Path:
    """The interpreter of the build "standalone" or "conda", which exists after :func:`main` if this host has it."""
    return WHEELS / f"python-{build}"


def main() -> None:
    project = (PROJECT / "pyproject.toml").read_text()
    stamp = WHEELS / "pyproject.toml"
    if stamp.exists() and stamp.read_text() == project:
        return
    print("Downloading to .venv: conda-forge's Python, and the wheels for the tests of installations", flush=True)
    WHEELS.mkdir(exist_ok=True)
    settings = tomllib.loads(project)
    dependencies = settings["project"]["dependencies"]
    _download(sys.executable, *settings["build-system"]["requires"])
    _download(sys.executable, *dependencies, "pytest")
    _download(sys.executable, "--no-deps", *OTHER_DISTRIBUTIONS)
    for build, python in {"standalone": standalone_python(), "conda": _conda_python()}.items():
        if python is None:
            print(f"tests: this host has no {build} Python, so the tests that need it will skip")
            continue
        _download(python, *dependencies)
        python_of(build).unlink(missing_ok=True)
        python_of(build).symlink_to(python)
    stamp.write_text(project)


def _conda_python() -> Path | None:
    python = CONDA_PREFIX / "bin/python3"
    if not python.exists() and shutil.which("micromamba"):
        command = ["micromamba", "create", "-qy", "-p", CONDA_PREFIX, "-c", "conda-forge", "python=3.15"]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return python if python.exists() else None


def _download(python: str | Path, *requirements: str) -> None:
    pip = [sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check"]
    subprocess.run([*pip, "download", "-qq", "--only-binary=:all:", "-d", WHEELS, *requirements], check=True)


if __name__ == "__main__":
    main()
