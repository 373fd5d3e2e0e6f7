"""The mutation tester plants each kind of fault, and finds all the code that ownership.md lists."""

import ast
from pathlib import Path

import pytest
from support.mutants import less_or_overlaps, mutants_of, read_page, select_functions

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def f(owners): return all(owners)", ["any"]),
        ("def f(place: str, force: bool): pass", ["''", "True", "False"]),
        ("def f(): delete(name, uid=uid)", ["delete(name)"]),
        ("async def f(): await self.check_owner()", ["None"]),
        ("def f(): return gone >= owners", ["True", "False", "less_or_overlaps(owners, gone)"]),
    ],
)
def test_each_kind_of_fault_is_planted(source, expected):
    assert [ast.unparse(mutant.new) for mutant in mutants_of(ast.parse(source).body[0])] == expected


def test_a_subset_becomes_an_overlap_and_a_boundary_moves():
    assert less_or_overlaps({1, 2}, {2}) and not less_or_overlaps(2, 2)


def test_a_function_is_selected_with_its_helpers():
    tree = ast.parse("def a(): b()\ndef b(): c()\ndef c(): a()\ndef d(): a()")
    assert [function.name for function in select_functions(tree, {"a"})] == ["a", "b", "c"]


def test_every_function_that_ownership_md_lists_exists():
    sources, _ = read_page((ROOT / "docs/internals/ownership.md").read_text())
    assert "take_down" in sources["ctl/dev/targets/down.py"]
    for path, names in sources.items():
        assert select_functions(ast.parse((ROOT / path).read_bytes()), names), path
