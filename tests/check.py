"""``python -m tests.check [FILE...]``: lint and the unit tests of these files, else of all that changed since main.

A minute's look while you work. It needs no root, without which tests of kernel functions skip.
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
    """Exit status 1 when something is wrong."""
    files = [Path(word).resolve().relative_to(PROJECT) for word in sys.argv[1:]] or changed()
    tests = sorted({str(test.relative_to(PROJECT)) for file in files for test in tests_of(file)})
    if not files:
        print("nothing has changed since main: name a file, as in make check FILE=raftstore/config.py")
        return 0
    linting = [subprocess.Popen(command, cwd=PROJECT) for command in lints(files)]
    codes = [subprocess.call([sys.executable, "-m", "pytest", "-q", *tests], cwd=PROJECT)] if tests else []
    if not tests:
        print("no unit test belongs to", *files)
    codes += [each.wait() for each in linting]
    return int(any(codes))


def changed() -> list[Path]:
    """The files that differ from where this branch left main, those that git does not know yet included."""
    known = _git("for-each-ref", "--format=%(refname:short)", "refs/heads/main", "refs/remotes/origin/main")
    base = _git("merge-base", "HEAD", known[0])[0] if known else "HEAD"
    names = _git("diff", "--name-only", "--diff-filter=d", base) + _git("ls-files", "--others", "--exclude-standard")
    return [Path(name) for name in names]


def _git(*words: str) -> list[str]:
    return subprocess.run(["git", *words], cwd=PROJECT, check=True, capture_output=True, text=True).stdout.splitlines()


def lints(files: Iterable[Path]) -> Iterator[list[str]]:
    """The commands of ``make lint``, for these files alone."""
    code = [str(file) for file in files if file.suffix == ".py"]
    if code:
        yield [sys.executable, "-m", "ruff", "check", "--quiet", *code]
        yield [sys.executable, "-m", "ruff", "format", "--quiet", "--check", *code]
    if typed := [name for name in code if name.startswith(PACKAGES)]:
        yield [sys.executable, "-m", "mypy", "--no-error-summary", *typed]


def tests_of(file: Path) -> list[Path]:
    """The unit tests that import a module, else those of its folder; of a test, itself; of others, those of docs."""
    package = file.parts[0]
    if package == "tests":
        own = PROJECT / file
        if not own.is_relative_to(UNIT) or file.suffix != ".py":
            return []
        return [own] if file.name.startswith("test_") else [own.parent]
    if package not in PACKAGES or file.suffix == ".md":
        return [UNIT / "docs"]
    *parents, name = [part for part in file.with_suffix("").parts if part != "__init__"]
    above = ".".join(parents)
    module = f"{above}.{name}" if above else name
    imports = re.compile(
        rf"^\s*(from {module} import |import {module}\b|from {above or '-'} import [^\n]*\b{name}\b)", re.MULTILINE
    )
    test_files = [test for test in (UNIT / package).rglob("test_*.py") if imports.search(test.read_text())]
    folder = next(folder for folder in (UNIT / each for each in file.parents) if folder.is_dir())
    return test_files or [*folder.glob("test_*.py")]


if __name__ == "__main__":
    sys.exit(main())
