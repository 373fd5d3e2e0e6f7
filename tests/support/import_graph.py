"""Finds the test files that can reach a module, through imports and through names of modules in strings. Pure.

Strings matter because ``ctl`` loads its commands by name, and components run as ``python -m``. The sources are searched
with regular expressions, since parsing them all would take longer than most tests.
"""

import math
import re
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Mapping
from pathlib import Path

FROM_IMPORT = re.compile(r"^ *from ([\w.]+) import (\([^)]*\)|.*)", re.MULTILINE)
FULL_NAME = re.compile(r"""(?:import |-m |\} |["'])(knarr\.[\w.]*\w)""")
QUOTED_WORD = re.compile(r'"(\w[\w.]*)[":]')
COMPUTED_NAME = re.compile(r'f"(?:knarr\.|\{__name__|\{__package__)')
IS_PROGRAM = 'if __name__ == "__main__"'
RUNS_CTL = re.compile(r'"ctl[ "]|\.ctl\(')


def module_name(file: Path) -> str:
    """The name by which a file is imported. Its path is relative to the checkout."""
    parts = [part for part in file.with_suffix("").parts if part != "__init__"]
    if parts[0] == "tests":
        return ".".join(parts[1:])
    return ".".join(parts if parts[0] == "knarr" else ["knarr", *parts])


class ImportGraph:
    """The references between source files, including those of the tests."""

    def __init__(self, sources: Mapping[Path, str]) -> None:
        files = {module_name(file): file for file in sources}
        self._users: dict[Path, set[Path]] = defaultdict(set)
        programs = []
        for file, source in sources.items():
            for name in files.keys() & _references(file, source):
                self._users[files[name]].add(file)
            if file.parts[0] != "tests" and (file.stem == "__main__" or IS_PROGRAM in source):
                programs.append(file)
        for program in programs:
            if self._users[program] <= {program}:  # a module beside it presumably runs it by its path
                self._users[program] = {file for file in sources if file.parent == program.parent}

    def tests_reaching(self, module: Path) -> list[Path]:
        """The test files, the most relevant first: those with few steps to the module, and rare words of its path."""
        distances = {module: 0}
        queue = deque([module])
        while queue:
            file = queue.popleft()
            for user in self._users[file]:
                if user not in distances:
                    distances[user] = distances[file] + 1
                    queue.append(user)
        tests = sorted(file for file in distances if file.parts[0] == "tests" and file.name.startswith("test_"))
        shared = {test: _words(test) & _words(module) for test in tests}
        counts = Counter(word for words in shared.values() for word in words)
        similarity = {test: sum(math.log(len(tests) / counts[word]) for word in shared[test]) for test in tests}
        return sorted(tests, key=lambda test: distances[test] - 2 * similarity[test])


def _references(file: Path, source: str) -> Iterator[str]:
    """The names in a file that may be those of modules."""
    package = module_name(file.with_name("__init__.py"))
    for origin, names in FROM_IMPORT.findall(source):
        yield origin
        yield f"{package}.{origin}"  # a test's helper in the same directory
        yield from (f"{origin}.{name}" for name in re.findall(r"\w+", names))
    for name in FULL_NAME.findall(source):
        yield from (name, f"{name}.__main__", name.rpartition(".")[0])
    if COMPUTED_NAME.search(source):
        for word in QUOTED_WORD.findall(source):
            yield from (f"{package}.{word}", f"{package}.{word}.main")
    if file.parts[0] == "tests":
        yield from (module_name(directory / "conftest.py") for directory in file.parents[:-2])
        if RUNS_CTL.search(source):
            yield "knarr.ctl.__main__"


def _words(file: Path) -> set[str]:
    return {word.removesuffix("s") for word in re.findall(r"[a-z0-9]+", str(file.with_suffix("")))}
