"""``python -m tests.check [FILE...]``: lint and unit-test these files, or by default all files changed since main.

A quick check during development. It does not need root, but without root the tests of kernel features are skipped.

A module gets the unit tests that import it, or else the nearest ones that reach it through other modules. If those call
none of its functions, it is reported as not tested, with the slower tests to run. A module that no test reaches fails.
"""

import ast
import importlib
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))  # tests/ is not a package

from support import call_tracer, stopping
from support.import_graph import ImportGraph, module_name

PROJECT = Path(__file__).parents[1]
UNIT = PROJECT / "tests" / "unit"
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")
NEAREST = 4
"""How many test files are run, or named, for a module that no unit test imports."""


def main() -> int:
    """Return exit status 1 if a check fails."""
    files = [Path(argument).resolve().relative_to(PROJECT) for argument in sys.argv[1:]] or changed()
    if not files:
        print("nothing has changed since main: name a file, as in make check FILE=raftstore/config.py")
        return 0
    stopping.interrupt_on_signals()
    try:
        return check(files)
    except KeyboardInterrupt:
        return pytest.ExitCode.INTERRUPTED


def check(files: list[Path]) -> int:
    """Lint and test these files. Return 1 if that fails, or if one of them is source code that no test reaches."""
    linting = [subprocess.Popen(command, cwd=PROJECT) for command in lints(files)]
    selected = {file: tests_of(file) for file in files}
    tests = {test.relative_to(PROJECT) for paths in selected.values() for test in paths}
    indirect = find_indirect_tests([file for file in files if not selected[file] and _has_code(file)])
    for reaching in indirect.values():
        unit_tests = [test for test in reaching if test.is_relative_to("tests/unit")]
        tests.update(unit_tests[:NEAREST])
    has_failed, uncalled = run_tests(sorted(tests), list(indirect))
    codes = [process.wait() for process in linting]
    for file in uncalled:
        print(describe_untested(file, indirect[file]))
    if not tests and not uncalled:
        print("no unit test belongs to", *files)
    return int(has_failed or any(codes) or not all(indirect.values()))


def find_indirect_tests(modules: list[Path]) -> dict[Path, list[Path]]:
    """The test files that reach each module, the most relevant first."""
    if not modules:
        return {}
    paths = [path for name in (*PACKAGES, "tests") for path in (PROJECT / name).rglob("*.py")]
    graph = ImportGraph({path.relative_to(PROJECT): path.read_text() for path in paths})
    return {module: graph.tests_reaching(module) for module in modules}


def run_tests(tests: list[Path], modules: list[Path]) -> tuple[bool, list[Path]]:
    """Return whether a test has failed, and those of the modules that the tests have not called."""
    if not tests:
        return False, modules
    with tempfile.TemporaryDirectory() as directory:
        list_file = Path(directory, "modules.json")
        list_file.write_text(json.dumps([str(PROJECT / module) for module in modules]))
        status = stopping.call([sys.executable, "-P", call_tracer.__file__, list_file, "-q", *tests], cwd=PROJECT)
        uncalled = [Path(name).relative_to(PROJECT) for name in json.loads(list_file.read_text())]
    return status != 0, uncalled


def describe_untested(module: Path, reaching: list[Path]) -> str:
    """The report on a module that the unit tests have not called. Pure."""
    if not reaching:
        return f"FAILED: no test reaches {module}: add one"
    text = f"NOT TESTED: {module}, because no unit test was seen to call it."
    slower = [str(test) for test in reaching if not test.is_relative_to("tests/unit")]
    if not slower:
        return f"{text} Add one."
    return f"{text} The nearest slower tests, which may need root:\n  pytest {' '.join(slower[:NEAREST])}"


def changed() -> list[Path]:
    """Return the files changed since this branch diverged from main, including untracked files."""
    branches = _git("for-each-ref", "--format=%(refname:short)", "refs/heads/main", "refs/remotes/origin/main")
    base = _git("merge-base", "HEAD", branches[0])[0] if branches else "HEAD"
    names = _git("diff", "--name-only", "--diff-filter=d", base) + _git("ls-files", "--others", "--exclude-standard")
    return [Path(name) for name in names]


def _git(*words: str) -> list[str]:
    return subprocess.run(["git", *words], cwd=PROJECT, check=True, capture_output=True, text=True).stdout.splitlines()


def _below_knarr(file: Path) -> Path:
    """The path at which mypy finds a source file: the other packages are linked into ``knarr``."""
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
    return [test for test in sorted(UNIT.rglob("test_*.py")) if imports(test.read_text(), module_name(file))]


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
