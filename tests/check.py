"""``python -m tests.check [FILE...]``: lint and unit-test these files, or by default all files changed since main.

A quick check during development. It does not need root, but without root the tests of kernel features are skipped.
"""

import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

PROJECT = Path(__file__).parents[1]
UNIT = PROJECT / "tests" / "unit"
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


def main() -> int:
    """Return exit status 1 if a check fails."""
    files = [Path(argument).resolve().relative_to(PROJECT) for argument in sys.argv[1:]] or changed()
    tests = sorted({str(test.relative_to(PROJECT)) for file in files for test in tests_of(file)})
    if not files:
        print("nothing has changed since main: name a file, as in make check FILE=raftstore/config.py")
        return 0
    linting = [subprocess.Popen(command, cwd=PROJECT) for command in lints(files)]
    codes = [subprocess.call([sys.executable, "-m", "pytest", "-q", *tests], cwd=PROJECT)] if tests else []
    if not tests:
        print("no unit test belongs to", *files)
    codes += [process.wait() for process in linting]
    return int(any(codes))


def changed() -> list[Path]:
    """Return the files changed since this branch diverged from main, including untracked files."""
    branches = _git("for-each-ref", "--format=%(refname:short)", "refs/heads/main", "refs/remotes/origin/main")
    base = _git("merge-base", "HEAD", branches[0])[0] if branches else "HEAD"
    names = _git("diff", "--name-only", "--diff-filter=d", base) + _git("ls-files", "--others", "--exclude-standard")
    return [Path(name) for name in names]


def _git(*words: str) -> list[str]:
    return subprocess.run(["git", *words], cwd=PROJECT, check=True, capture_output=True, text=True).stdout.splitlines()


def _below_knarr(file: Path) -> Path:
    """The path by which Python imports a source file: the other packages are linked into ``knarr``."""
    return file if file.parts[0] == "knarr" else "knarr" / file


def lints(files: Iterable[Path]) -> Iterator[list[str]]:
    """The commands of ``make lint``, for these files alone."""
    code = [str(file) for file in files if file.suffix == ".py"]
    if code:
        yield [sys.executable, "-m", "ruff", "check", "--quiet", *code]
        yield [sys.executable, "-m", "ruff", "format", "--quiet", "--check", *code]
    if typed := [str(_below_knarr(Path(name))) for name in code if name.startswith(PACKAGES)]:
        yield [sys.executable, "-m", "mypy", "--no-error-summary", *typed]


def tests_of(file: Path) -> list[Path]:
    """Return the unit tests for a file: those that import the module, or else those of its directory. A test maps to
    itself, and any other file to the tests of the docs."""
    package = file.parts[0]
    if package == "tests":
        path = PROJECT / file
        if not path.is_relative_to(UNIT) or file.suffix != ".py":
            return []
        return [path] if file.name.startswith("test_") else [path.parent]
    if package not in PACKAGES or file.suffix == ".md":
        return [UNIT / "docs"]
    *parents, name = [part for part in _below_knarr(file).with_suffix("").parts if part != "__init__"]
    parent = ".".join(parents)
    module = f"{parent}.{name}" if parent else name
    imports = re.compile(
        rf"^\s*(from {module} import |import {module}\b|from {parent or '-'} import [^\n]*\b{name}\b)", re.MULTILINE
    )
    test_files = [test for test in (UNIT / package).rglob("test_*.py") if imports.search(test.read_text())]
    directory = next(directory for directory in (UNIT / parent for parent in file.parents) if directory.is_dir())
    return test_files or [*directory.glob("test_*.py")]


if __name__ == "__main__":
    sys.exit(main())
