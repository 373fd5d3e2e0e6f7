"""``python -m tests.versions``: check that an installed knarr runs with each supported Python and dependency version.

Builds the wheel and installs it outside the checkout: for each Python with the newest dependencies, and also with the
oldest dependencies for the oldest Python. Then it imports every module, checks
that untrusted certificates are refused and, unless ``--quick`` is set, runs the demo. ``--quick`` tries only the oldest
combination.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``versions``

from support import skips
from versions.interpreters import STANDALONE, Interpreter, Missing, find
from versions.requirements import PROJECT, oldest

PYTHONS = ("3.15",)
PORTABLE = "conda-3.15"
LOAD = """
import importlib, pkgutil, sys, warnings
warnings.simplefilter("error", SyntaxWarning)
count = 0
for module in pkgutil.walk_packages(importlib.import_module("knarr").__path__, "knarr."):
    if not module.name.endswith("__main__") and module.name not in sys.argv[1:]:
        importlib.import_module(module.name)
        count += 1
print(count, "modules load")
"""
NOT_INSTALLED = ("knarr.protos.generate", "knarr.pytest_plugin")
"""Modules that need build dependencies, or the dependencies of users' tests."""
NO_SOURCE = shutil.ignore_patterns(".*", "tests", "__pycache__", "*_pb2*", "*.tsv")


class Failed(Exception):
    """A command failed; the message is its output."""


def main() -> int:
    """Return exit status 1 if any combination fails. An unavailable Python is skipped, except in CI."""
    parser = argparse.ArgumentParser(prog="python -m tests.versions", description=__doc__)
    parser.add_argument(
        "--quick",
        action="store_true",
        help="only the oldest Python and dependencies; load every module, but do not run the demo",
    )
    parser.add_argument("versions", nargs="*", metavar="VERSION", help="such as 3.15 or conda-3.15; default all")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="versions-", dir="/var/tmp") as directory:
        workdir = Path(directory)
        # A build leaves files beside its source.
        source = shutil.copytree(PROJECT, workdir / "source", symlinks=True, ignore=NO_SOURCE)
        shutil.rmtree(source / "build", ignore_errors=True)  # left by an earlier build in the checkout
        shutil.copytree(PROJECT / "tests/support", workdir / "support")  # a separate root does not have the checkout
        _run([sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", str(workdir), str(source)], workdir)
        rounds: list[tuple[str, Sequence[str]]] = []
        for version in options.versions or (PYTHONS[:1] if options.quick else (*PYTHONS, PORTABLE, STANDALONE)):
            kinds = [[], oldest()] if version == PYTHONS[0] else [[]]
            rounds += [(version, constraints) for constraints in (kinds[-1:] if options.quick else kinds)]
        with ThreadPoolExecutor(2 if options.quick else 1) as threads:  # the demo needs the machine's default ports
            passed = threads.map(lambda combination: _passes(workdir, *combination, options.quick), rounds)
            return 0 if all([*passed]) else 1


def _passes(workdir: Path, version: str, constraints: Sequence[str], quick: bool) -> bool:
    title = f"Python {version}, {'oldest' if constraints else 'newest'} dependencies"
    start = time.monotonic()
    try:
        summary = _try(workdir, find(version, workdir), constraints, quick)
    except Missing as err:
        print(f"{title}: skipped: {err}", flush=True)
        return not skips.is_strict()
    except Failed as err:
        print(f"{title}: FAILED\n{err}", flush=True)
        return False
    print(f"{title}: {summary} ({time.monotonic() - start:.0f} s)", flush=True)
    return True


def _try(workdir: Path, python: Interpreter, constraints: Sequence[str], quick: bool) -> str:
    home = workdir / f"{python.version}-{'oldest' if constraints else 'newest'}"
    constraints_file = home.with_name(f"{home.name}.txt")
    constraints_file.write_text("".join(f"{line}\n" for line in constraints))
    wheel = str(next(workdir.glob("knarr-*.whl")))
    pip = [str(home / "bin/python"), "-m", "pip"]
    if not python.prefix:  # use this environment's pip: installing another takes 7 s of CPU time
        pip = [sys.executable, "-m", "pip", "--python", str(home / "bin/python")]
    without = [] if python.prefix else ["--without-pip"]
    _run([*python.prefix, python.path, "-m", "venv", *without, str(home)], workdir)
    install = ["install", "-q", "--no-compile", "--only-binary=:all:", "-c", str(constraints_file), wheel]
    _run([*python.prefix, *pip, *install], workdir)
    summary = _run([*python.prefix, str(home / "bin/python"), "-c", LOAD, *NOT_INSTALLED], workdir).strip()
    trust = [*python.prefix, "env", f"PYTHONPATH={workdir}", str(home / "bin/python"), "-m", "support.tls_peers"]
    summary += ", " + _run(trust, workdir).strip()
    _run([*python.prefix, str(home / "bin/ctl"), "version", "--client"], workdir)
    _run([*python.prefix, str(home / "bin/ctl"), "example", "learn/claim.yaml"], workdir)
    if quick:
        return summary
    _run([*python.prefix, str(home / "bin/ctl"), "--state-dir", str(workdir / "demo"), "demo", "--containers"], workdir)
    return f"{summary}, the demo passes"


def _run(command: Sequence[str], cwd: Path) -> str:
    """The output of ``command``. Raises Failed."""
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "VIRTUAL_ENV")}
    result = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        raise Failed("\n".join((result.stdout + result.stderr).splitlines()[-40:]))
    return result.stdout


if __name__ == "__main__":
    sys.exit(main())
