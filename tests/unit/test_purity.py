"""Code whose docstring says that it is pure does no I/O, and reads neither the clock nor random numbers.

The check is static. It follows references to knarr's own top-level functions, but not calls of methods. The schema
tables that ship with knarr count as constants, although they are loaded on first use.
"""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("control", "cri_runtime", "ctl", "knarr", "protos", "proxy", "raftstore")
CLAIM = re.compile(r"\bPure\b|\b(module|function|method|class|It)\s+is\s+pure\b")
IMPURE = re.compile(
    r"open|print|input|time\.(time|monotonic|perf_counter|clock_gettime|sleep)(_ns)?|datetime\.\w+\.(now|utcnow|today)"
    r"|random\.[a-z]\w*|secrets\.(?!compare_digest)\w+|uuid\.uuid[14]|(subprocess|tempfile|shutil|fcntl)\.[a-z]\w*"
    r"|socket\.(create_\w+|getaddrinfo|gethost\w+)|asyncio\.(sleep|to_thread|open_\w+)|pathlib\.Path\.(home|cwd)"
    r"|os\.(environ|get\w+|urandom|open|read|write|l?stat|listdir|scandir|walk|readlink|access|uname|kill|unlink)"
    r"|os\.path\.(l?exists|is(dir|file|link)|realpath|expanduser)"
)
IMPURE_METHOD = re.compile(r"(read|write)_(text|bytes)|iterdir|r?glob|is_(file|symlink)|mkdir|unlink|GetCurrentTime")
SCHEMA_TABLES = ("fields_of", "enum_of", "descriptions")
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class Module:
    def __init__(self, source):
        self.tree = ast.parse(source)
        self.functions = {node.name: node for node in self.tree.body if isinstance(node, FUNCTIONS)}
        self.imports = {}
        for node in ast.walk(self.tree):
            if isinstance(node, ast.Import | ast.ImportFrom):
                prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                self.imports |= {alias.asname or alias.name: prefix + alias.name for alias in node.names}

    def imported_name(self, node):
        """The full name that an expression such as ``path.exists`` refers to, or "" if it is not imported."""
        if isinstance(node, ast.Attribute):
            return (parent := self.imported_name(node.value)) and f"{parent}.{node.attr}"
        return self.imports.get(node.id, "") if isinstance(node, ast.Name) else ""

    def effects(self, root, seen):
        """Yield the impure names that the code in ``root`` reaches."""
        if root is None or root in seen or getattr(root, "name", "") in SCHEMA_TABLES:
            return
        seen.add(root)
        for node in ast.walk(root):
            name = self.imported_name(node)
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                name = node.func.id
                yield from self.effects(self.functions.get(name), seen)
            elif isinstance(node, ast.Call) and IMPURE_METHOD.fullmatch(getattr(node.func, "attr", "")):
                yield node.func.attr
            parent, _, function = name.rpartition(".")
            if IMPURE.fullmatch(name):
                yield name
            elif parent.startswith("knarr.") and (other := load(parent)):
                yield from (f"{function} > {effect}" for effect in other.effects(other.functions.get(function), seen))

    def false_claims(self):
        for node in ast.walk(self.tree):
            has_docstring = isinstance(node, (ast.Module, ast.ClassDef, *FUNCTIONS))
            is_claimed = has_docstring and CLAIM.search(ast.get_docstring(node) or "")
            if is_claimed and (effect := next(self.effects(node, set()), "")):
                yield f"{getattr(node, 'name', 'the module')} uses {effect}"


@cache
def load(name):
    path = ROOT / f"{name.replace('.', '/')}.py"
    return Module(path.read_text()) if path.is_file() and "_pb2" not in name else None


@pytest.mark.slow
def test_code_that_claims_to_be_pure_is():
    sources = {path: path.read_text() for package in PACKAGES for path in (ROOT / package).rglob("*.py")}
    claiming = {path.relative_to(ROOT): source for path, source in sources.items() if CLAIM.search(source)}
    false = [f"{path}: {claim}" for path, source in claiming.items() for claim in Module(source).false_claims()]
    load.cache_clear()
    assert claiming
    assert not false, "\n".join(false)


@pytest.mark.parametrize(
    ("code", "is_pure"),
    [
        ("import time\nnow = time.time()", False),
        ("from datetime import datetime as d\nclock = d.now", False),
        ("from random import choice\nchoice([1])", False),
        ("def f(path): return path.read_text()", False),
        ("from knarr.installation.release import release\nrelease()", False),
        ("import random\ndef f(dice: random.Random): return dice.random()", True),
    ],
)
def test_the_check_finds_direct_and_indirect_effects(code, is_pure):
    assert any(Module(f'"""This module is pure."""\n{code}').false_claims()) != is_pure
