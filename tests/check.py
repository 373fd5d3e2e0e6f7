"""``python -m tests.check [FILE...]``: lint and unit-test these files, or by default all files changed since main.

A quick check during development. It does not need root, but without root the tests of kernel features are skipped.
It fails if no unit test imports one of the modules, because it has not tested that module then.
"""

import ast
import importlib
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
    if not files:
        print("nothing has changed since main: name a file, as in make check FILE=raftstore/config.py")
        return 0
    return check(files)


def check(files: list[Path]) -> int:
    """Lint and test these files. Return 1 if that fails, or if one of them is source code without a test."""
    selected = {file: tests_of(file) for file in files}
    tests = sorted({str(test.relative_to(PROJECT)) for paths in selected.values() for test in paths})
    linting = [subprocess.Popen(command, cwd=PROJECT) for command in lints(files)]
    codes = [subprocess.call([sys.executable, "-m", "pytest", "-q", *tests], cwd=PROJECT)] if tests else []
    codes += [process.wait() for process in linting]
    untested = [file for file, paths in selected.items() if not paths and _has_code(file)]
    for file in untested:
        print(f"FAILED: no unit test imports {file}, so it was not tested")
    if untested:
        print("Add a unit test, or run the tests that docs/internals/conventions.md lists for the directory.")
    elif not tests:
        print("no unit test belongs to", *files)
    return int(any(codes) or bool(untested))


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
    """Return the unit tests that import a module. A test maps to itself, and a file outside the code to the docs."""
    package = file.parts[0]
    if package == "tests":
        path = PROJECT / file
        if not path.is_relative_to(UNIT) or file.suffix != ".py":
            return []
        return [path] if file.name.startswith("test_") else [path.parent]
    if package not in PACKAGES or file.suffix == ".md":
        return [UNIT / "docs"]
    if package == "protos":
        return [UNIT / "protos"]
    if file.suffix != ".py" or not _has_code(file):
        return []
    parts = [part for part in _below_knarr(file).with_suffix("").parts if part != "__init__"]
    return [test for test in sorted(UNIT.rglob("test_*.py")) if imports(test.read_text(), ".".join(parts))]


def _has_code(file: Path) -> bool:
    """Whether a file is a module of the product with more than a docstring."""
    if file.parts[0] not in PACKAGES or file.suffix != ".py":
        return False
    statements = ast.parse((PROJECT / file).read_bytes()).body
    return any(not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)) for node in statements)


def imports(source: str, module: str) -> bool:
    """Whether ``source`` imports ``module``, a name from it, or one of its names that its package exports."""
    package = module.rpartition(".")[0]
    if package not in source:  # saves parsing most tests
        return False
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names) if any(alias.name == module for alias in names):
                return True
            case ast.ImportFrom(module=origin) if origin == module:
                return True
            case ast.ImportFrom(module=origin, names=names) if origin == package:
                if module in (_defining_module(package, alias.name) for alias in names):
                    return True
    return False


def _defining_module(package: str, name: str) -> str:
    """The module that ``from package import name`` gets the name from."""
    exported = getattr(importlib.import_module(package), name, None)
    return getattr(exported, "__module__", f"{package}.{name}")


if __name__ == "__main__":
    sys.exit(main())
