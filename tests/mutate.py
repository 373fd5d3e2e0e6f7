"""Mutation testing: ``python tests/mutate.py --sources FILE... --tests PATH...``.

The tests run once to record the lines that each reaches. Each mutant then runs in a forked process, against the tests
that reach its line, until one fails. Functions are replaced in memory, so no source file changes.
"""

import argparse
import ast
import gc
import importlib
import os
import pickle
import random
import signal
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path
from types import CodeType, FunctionType

import pytest
from _pytest.runner import runtestprotocol

ROOT = Path(__file__).resolve().parent.parent
BOUNDARIES = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}


def replacements(node):
    """Pairs of an expression and its mutant: a constant condition, a dropped operand, or a moved boundary."""
    match node:
        case ast.If(test=test) | ast.IfExp(test=test):
            yield from ((test, ast.Constant(value)) for value in (True, False))
        case ast.comprehension(ifs=tests):
            yield from ((test, ast.Constant(True)) for test in tests)
        case ast.BoolOp(op=op, values=values):
            yield from ((value, ast.Constant(isinstance(op, ast.And))) for value in values)
        case ast.Compare(ops=[op]) if type(op) in BOUNDARIES:
            yield node, ast.Compare(node.left, [BOUNDARIES[type(op)]()], node.comparators)
        case ast.Return(value=ast.Constant(value=bool(value))):
            yield node.value, ast.Constant(not value)


def code_objects(code):
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from code_objects(constant)


def install(path, tree, old, new, functions):
    class Replace(ast.NodeTransformer):
        def visit(self, node):
            return ast.copy_location(new, old) if node is old else self.generic_visit(node)

    for code in code_objects(compile(Replace().visit(tree), path, "exec")):
        for function in functions[path, code.co_name, code.co_firstlineno]:
            if function.__code__.co_freevars == code.co_freevars:
                function.__code__ = code


def passes(item, following=None):
    return not any(report.failed for report in runtestprotocol(item, log=False, nextitem=following))


def run_forked(function):
    """The exit code of a child that calls ``function``: 0 if it returns true, 1 if false, and 2 if it raises."""
    if (pid := os.fork()) == 0:
        try:
            os.setpgid(0, 0)
            os._exit(0 if function() else 1)
        finally:
            os._exit(2)
    try:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    finally:
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)  # the servers of a test that timed out


class Campaign:
    """A pytest plugin that replaces the loop over the tests."""

    def __init__(self, options):
        self.options = options
        self.sources = [str(path.resolve()) for path in options.sources]
        self.reached_by = defaultdict(set)
        self.items = []
        self.seconds = {}
        self.functions = defaultdict(list)

    def record(self, file):
        sources = set(self.sources)

        def trace(frame, _event, _argument):
            if frame.f_code.co_filename not in sources:
                return None
            self.reached_by[frame.f_code.co_filename, frame.f_lineno].add(index)
            return trace

        threading.settrace(trace)
        for index, following in enumerate([*self.items[1:], None]):
            start = time.monotonic()
            sys.settrace(trace)
            if not passes(self.items[index], following):
                print(self.items[index].nodeid, flush=True)
                return False
            self.seconds[index] = time.monotonic() - start
        pickle.dump((self.reached_by, self.seconds), file)
        return True

    def find_functions(self):
        for path in self.sources:
            name = ".".join(Path(path).relative_to(ROOT).with_suffix("").parts)
            importlib.import_module(f"knarr.{name.removeprefix('knarr.')}")
        gc.unfreeze()  # get_objects() omits frozen objects
        for found in gc.get_objects():
            if type(found) is FunctionType and (code := found.__code__).co_filename in self.sources:
                self.functions[code.co_filename, code.co_name, code.co_firstlineno].append(found)
        gc.freeze()

    def run_mutant(self, path, tree, old, new):
        indexes = sorted(self.reached_by[path, old.lineno], key=self.seconds.get)
        if not (items := [self.items[index] for index in indexes]):
            return "unreached"

        def run():
            signal.alarm(10 + int(2 * sum(map(self.seconds.get, indexes))))
            install(path, tree, old, new, self.functions)
            return all(map(passes, items, [*items[1:], None]))

        return {0: "survived", 1: "killed", -signal.SIGALRM: "timeout"}.get(run_forked(run), "error")

    def pytest_runtestloop(self, session):
        if session.testsfailed:
            return None  # pytest reports the collection errors
        self.items = session.items
        self.find_functions()
        with tempfile.TemporaryFile(buffering=0) as file:
            if run_forked(lambda: self.record(file)):  # the threads of gRPC would not survive later forks
                pytest.exit("a test fails without a mutant")
            file.seek(0)
            self.reached_by, self.seconds = pickle.load(file)
        totals = Counter()
        for path in self.sources:
            tree = ast.parse(Path(path).read_bytes())
            names = self.options.functions
            roots = [node for node in ast.walk(tree) if getattr(node, "name", "") in names] if names else [tree]
            mutants = [pair for root in roots for node in ast.walk(root) for pair in replacements(node)]
            random.Random(self.options.seed).shuffle(mutants)
            for old, new in mutants[: self.options.sample]:
                result = self.run_mutant(path, tree, old, new)
                totals[result] += 1
                change = f"{ast.unparse(old)} -> {ast.unparse(new)}"
                print(f"{result} {os.path.relpath(path)}:{old.lineno}: {change}", flush=True)
        print(dict(totals))
        return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sources", nargs="+", type=Path, required=True)
    parser.add_argument("--tests", nargs="+", required=True)
    parser.add_argument("--functions", nargs="+", help="mutate only the functions with these names")
    parser.add_argument("--sample", type=int, default=8, help="mutants for each source file")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    sys.path.insert(0, str(ROOT))  # this tree, even if another is installed
    sys.exit(pytest.main(["-q", "--tb=no", *arguments.tests], plugins=[Campaign(arguments)]))
