"""The Python names in the manual exist, and the Python examples use them correctly.

test_docs.py checks the commands and flags, and test_python_reference.py checks the signatures in the reference.
"""

import ast
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.installation.packages import PACKAGES

ROOT = Path(__file__).resolve().parents[3]
PAGES = [ROOT / "README.md", ROOT / "raftstore/replicated/README.md", *sorted(ROOT.glob("docs/**/*.md"))]
BLOCK = re.compile(r"^ *```python\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
FIXTURES = {
    "knarr": "knarr.Namespace",
    "knarr_env": "knarr.Namespace",
    "knarr_session": "knarr.TemporaryCluster",
    "knarr_cluster": "knarr.Cluster",
}
PROGRAMS = {
    **{
        f"{page.relative_to(ROOT)}:{number}": textwrap.dedent(code)
        for page in PAGES
        if page.name != "python-api.md"  # its blocks are signatures
        for number, code in enumerate(BLOCK.findall(page.read_text()), 1)
    },
    **{str(path.relative_to(ROOT)): path.read_text() for path in sorted(ROOT.glob("examples/*/*.py"))},
}


def resolve(name):
    try:
        return pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        return None


def imports(tree: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield the local name and the full name of everything that a program imports."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            yield from ((alias.asname or alias.name, prefix + alias.name) for alias in node.names)


def mistakes(code: str) -> Iterator[str]:
    """Yield the imports from knarr that fail, and the calls of its functions and fixtures that cannot work."""
    tree = ast.parse(code)
    known = {node.arg: FIXTURES[node.arg] for node in ast.walk(tree) if getattr(node, "arg", None) in FIXTURES}
    instances = set(known)
    for local, name in imports(tree):
        if name.partition(".")[0] in PACKAGES or (name.startswith("knarr.") and resolve(name) is None):
            yield f"cannot import {name}"
        elif name.partition(".")[0] == "knarr":
            known.setdefault(local, name)
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        match call.func:
            case ast.Name(local) if local in known:
                name = known[local]
            case ast.Attribute(ast.Name(local), attribute) if local in known:
                name = f"{known[local]}.{attribute}"
            case _:
                continue
        if (function := resolve(name)) is None:
            yield f"{name} does not exist"
        elif not name.startswith("knarr.protos."):  # messages have no signature
            arguments = [None] * (len(call.args) + (local in instances))
            try:
                inspect.signature(function).bind_partial(*arguments, **{key.arg: 0 for key in call.keywords if key.arg})
            except TypeError as err:
                yield f"{name}: {err}"


@pytest.mark.parametrize("place", PROGRAMS)
def test_an_example_uses_names_and_arguments_that_exist(place):
    assert list(mistakes(PROGRAMS[place])) == []


@pytest.mark.parametrize(
    "code",
    [
        "from control.client import Client",
        "from knarr import Clutser",
        "from knarr import Cluster\nCluster(knots=3)",
        "def test(knarr): knarr.aply()",
        "def test(knarr): knarr.url('web', door=80)",
    ],
)
def test_a_wrong_example_is_noticed(code):
    assert len(list(mistakes(code))) == 1


def test_the_stable_modules_have_the_names_that_the_manual_lists():
    section = (ROOT / "docs/test/python.md").read_text().partition("## Stable names")[2]
    names = []
    for modules, contents in re.findall(r"^\| (`knarr.*?) \| (.*) \|$", section, re.MULTILINE):
        for module in re.findall(r"`(.*?)`", modules):
            names += [module, *(f"{module}.{name}" for name in re.findall(r"`(\w+)`", contents))]
    assert "knarr.control.client.Informer" in names
    assert [name for name in names if resolve(name) is None] == []
