"""Mutation testing: ``python tests/mutate.py --ownership``, or ``--sources FILE... --tests PATH...``.

The tests run once to record which mutants each of them could notice. Each mutant then runs in a forked process,
against those tests, until one fails. Functions are replaced in memory, so no source file changes.

A mutant ignores a condition, an argument or a check, exchanges ``all`` and ``any``, or moves a boundary. It runs
against the fastest tests that reach it, for the time that ``--seconds`` allows. It counts as caught if a test fails
that passes without it, or if it loops endlessly. A timeout does not count, because a busy host can cause one. Programs
that a test starts run the unchanged code.

``--ownership`` selects the functions that docs/internals/ownership.md lists, the functions of the same file that they
use, and the unit tests in the same rows.

A mutant may delete files that the real code would spare, so run this script through ``tests/read_only.sh``.
"""

import argparse
import ast
import gc
import importlib
import mmap
import os
import pickle
import random
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType

import pytest
from _pytest.runner import runtestprotocol
from support.mutants import less_or_overlaps, mutants_of, read_page, select_functions

ROOT = Path(__file__).resolve().parent.parent


def code_objects(code):
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from code_objects(constant)


class Source:
    """A source file, its mutants, and the function objects that were loaded from it."""

    def __init__(self, path, names):
        self.path = path
        self.tree = ast.parse((ROOT / path).read_bytes())
        self.mutants = [mutant for function in select_functions(self.tree, names) for mutant in mutants_of(function)]
        self.functions = defaultdict(list)
        name = path.removesuffix(".py").replace("/", ".")
        self.module = importlib.import_module(f"knarr.{name.removeprefix('knarr.')}")
        self.module.less_or_overlaps = less_or_overlaps

    def describe(self, mutant):
        old = mutant.old
        return (
            f"{self.path}:{old.lineno}:{old.col_offset} {mutant.kind}: {ast.unparse(old)} -> {ast.unparse(mutant.new)}"
        )

    def install(self, replacements):
        """Replace expressions in the loaded functions. This cannot be undone, so it is for forked processes."""

        class Replace(ast.NodeTransformer):
            def visit(self, node):
                self.generic_visit(node)
                return ast.copy_location(replacements[node], node) if node in replacements else node

        tree = ast.fix_missing_locations(Replace().visit(self.tree))
        for code in code_objects(compile(tree, self.module.__file__, "exec")):
            for function in self.functions[code.co_qualname, code.co_firstlineno]:
                function.__code__ = code

    def install_probes(self):
        """Return an array in which a mutant's byte is set whenever that mutant could make a difference."""
        flags = mmap.mmap(-1, len(self.mutants) + 1)  # shared memory, because some tests fork

        def probe(number, value):
            if self.mutants[number].could_change(value):
                flags[number] = 1
            return value

        def call(number, argument):
            return ast.Call(ast.Name("probe_mutant", ast.Load()), [ast.Constant(number), argument], [])

        self.module.probe_mutant = probe
        probes = {}
        for number, mutant in enumerate(self.mutants):
            inner = probes.get(mutant.old, mutant.old)
            if mutant.kind in ("check", "keyword"):  # the probe comes first, because the call may raise
                probes[mutant.old] = ast.BoolOp(ast.And(), [call(number, ast.Constant(True)), inner])
            else:
                probes[mutant.old] = call(number, inner)
        self.install(probes)
        return flags


def run_forked(function):
    """Return what ``function`` returns in a child process, or None if the child dies."""
    with tempfile.TemporaryFile(buffering=0) as file:
        if (pid := os.fork()) == 0:
            try:
                os.setpgid(0, 0)
                pickle.dump(function(), file)
                os._exit(0)
            finally:
                os._exit(1)
        try:
            _, status = os.waitpid(pid, 0)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)  # the servers of a test that timed out
        file.seek(0)
        return None if status else pickle.load(file)


class Campaign:
    """A pytest plugin that replaces the loop over the tests. Tests are identified by their index."""

    def __init__(self, scope, options):
        self.scope = scope
        self.options = options
        self.items = []
        self.noticed_by = defaultdict(set)
        self.seconds = {}
        self.passes_alone = {}
        self.last_killer = None

    def run_tests(self, indexes):
        """Yield the index of each test after running it, together with its error, which is empty if it passed."""
        items = [self.items[index] for index in indexes]
        for index, item, following in zip(indexes, items, [*items[1:], None], strict=True):
            # Formatting a traceback takes longer than most tests.
            item.repr_failure = item._repr_failure_py = lambda error, **_: error.exconly()
            reports = runtestprotocol(item, log=False, nextitem=following)
            yield index, "".join(str(report.longrepr) for report in reports if report.failed)

    def record(self, sources):
        probes = {source.path: source.install_probes() for source in sources}
        start = time.monotonic()
        for index, error in self.run_tests(range(len(self.items))):
            if error:
                print(f"ignoring {self.items[index].nodeid}, which fails without a mutant: {error}", flush=True)
            for path, flags in probes.items():
                while (number := flags.find(b"\1")) >= 0:
                    flags[number] = 0
                    if not error:
                        self.noticed_by[path, number].add(index)
            self.seconds[index] = time.monotonic() - start
            start = time.monotonic()
        return self.noticed_by, self.seconds, [name for name in sys.modules if name.startswith("knarr.")]

    def first_failure(self, indexes, prepare=lambda: None):
        """Run tests in a child. Return the index and error of the first that fails, or None if the child dies."""

        def run():
            prepare()
            expected_s = sum(map(self.seconds.get, indexes))
            signal.alarm(15 + int(10 * expected_s))
            # This timer counts only the child's own CPU time, so other programs cannot make it expire.
            # The other CPU timer, ITIMER_VIRTUAL, is used by the controllers and by some tests.
            signal.signal(signal.SIGPROF, lambda *_: pytest.fail("the mutant loops endlessly"))
            signal.setitimer(signal.ITIMER_PROF, 2 + 3 * expected_s)
            return next(((index, error) for index, error in self.run_tests(indexes) if error), (None, ""))

        return run_forked(run)

    def choose_tests(self, candidates):
        """Return the fastest tests that fit into ``--seconds``. The test that killed the last mutant comes first."""
        chosen = []
        for index in sorted(candidates, key=self.seconds.get):
            if not chosen or sum(map(self.seconds.get, [*chosen, index])) <= self.options.seconds:
                chosen.append(index)
        return sorted(chosen, key=lambda index: index != self.last_killer)

    def run_mutant(self, source, number):
        if not (indexes := self.choose_tests(self.noticed_by[source.path, number])):
            return "unreached"
        mutant = source.mutants[number]
        failure = self.first_failure(indexes, partial(source.install, {mutant.old: mutant.expression()}))
        if failure is None:
            return "inconclusive"
        index, error = failure
        if not error:
            return "survived"
        if index not in self.passes_alone:
            self.passes_alone[index] = self.first_failure([index]) == (None, "")
        # A busy host can cause a timeout, so a timeout says nothing about the mutant.
        if not self.passes_alone[index] or any(word in error for word in ("Timeout", "timed out", "Deadline")):
            return "inconclusive"
        self.last_killer = index
        return "killed"

    def load_sources(self):
        sources = {str(ROOT / path): Source(path, names) for path, names in self.scope.items()}
        gc.unfreeze()  # get_objects() omits frozen objects
        for found in gc.get_objects():
            if type(found) is FunctionType and (code := found.__code__).co_filename in sources:
                sources[code.co_filename].functions[code.co_qualname, code.co_firstlineno].append(found)
        return list(sources.values())

    def pytest_runtestloop(self, session):
        if session.testsfailed or not session.items:
            return None  # pytest reports the problem
        self.items = session.items
        sources = self.load_sources()
        gc.freeze()
        recorded = run_forked(partial(self.record, sources))  # the threads of gRPC would not survive later forks
        if recorded is None:
            pytest.exit("the tests crash without a mutant")
        self.noticed_by, self.seconds, modules = recorded
        for name in modules:  # or each mutant would repeat the lazy imports
            importlib.import_module(name)
        gc.freeze()
        earlier = set(self.options.retry.read_text().splitlines()) if self.options.retry else set()
        totals = Counter()
        for source in sources:
            numbers = list(range(len(source.mutants)))
            random.Random(self.options.seed).shuffle(numbers)
            for number in sorted(numbers[: self.options.sample]):
                description = source.describe(source.mutants[number])
                result = "killed" if f"killed {description}" in earlier else self.run_mutant(source, number)
                totals[result] += 1
                print(result, description, flush=True)
        print(f"The tests caught {totals['killed']} of {totals.total()} mutants: {dict(totals)}")
        return True


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ownership", action="store_true", help="take the code and its unit tests from ownership.md")
    parser.add_argument("--sources", nargs="+", type=Path, default=[], help="mutate only these files")
    parser.add_argument("--tests", nargs="+", default=[], help="run these tests")
    parser.add_argument("--functions", nargs="+", help="mutate only these functions, and those that they use")
    parser.add_argument("--sample", type=int, help="try only this many mutants of each source file")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the sample")
    parser.add_argument("--seconds", type=float, default=0.5, help="the time for the tests of each mutant")
    parser.add_argument(
        "--retry", type=Path, help="skip the mutants that this output of an earlier run shows as killed"
    )
    options = parser.parse_args()
    paths = [str(path.resolve().relative_to(ROOT)) for path in options.sources]
    scope = {path: set(options.functions or [""]) for path in paths}
    tests = options.tests
    if options.ownership:
        scope, listed = read_page((ROOT / "docs/internals/ownership.md").read_text(), set(paths))
        tests = tests or [str(ROOT / test) for test in listed]
    if not scope or not tests:
        parser.error("pass both --sources and --tests, or pass --ownership for files that ownership.md lists")
    sys.path.insert(0, str(ROOT))  # this tree, even if another is installed
    return pytest.main(["-q", "--tb=short", "-p", "no:cacheprovider", *tests], plugins=[Campaign(scope, options)])


if __name__ == "__main__":
    sys.exit(main())
