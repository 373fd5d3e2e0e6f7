"""The limits and warnings of the YAML reader. tests/contract/ctl/test_yaml_spellings.py compares its values."""

import re
from pathlib import Path

import pytest

from knarr.formats.yaml_reader import GO_YAML_3, KUBERNETES, YamlError, compose_first, load

ROOT = Path(__file__).parents[3]
LEVELS = range(1, 33)
TOO_LARGE = {
    "merges": "- &a0 {k: v}\n" + "".join(f"- &a{n} {{<<: [*a{n - 1}, *a{n - 1}]}}\n" for n in LEVELS),
    "lists": "- &a0 [v]\n" + "".join(f"- &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in LEVELS),
    "bytes": f"- &a {'x' * 100_000}\n" + "- *a\n" * 40,
    "documents": ("---\n- &a [" + "1," * 1000 + "]\n" + "- *a\n" * 50) * 9,
    "depth": "[" * 100_000,
    "depth by aliases": f"- &a {'[' * 600}{']' * 600}\n- {'[' * 600}*a{']' * 600}",
    "cycle": "&a [*a]",
}


@pytest.mark.parametrize("name", TOO_LARGE)
def test_a_small_text_cannot_expand_without_a_limit(name: str) -> None:
    with pytest.raises(YamlError, match=r"excessive aliasing|depth|contains itself"):
        load(TOO_LARGE[name], GO_YAML_3)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("a: 1\na: 2", 'line 2: key "a" already set in map'),
        ("1: a\n'1': b", 'line 2: key "1" already set in map'),
        ("a: 1\n<<: {a: 2}", 'line 2: << replaces the key "a"'),
        ("on: push", 'line 1: the key on is read as "true"'),
        ("1.10: old", 'line 1: the key 1.10 is read as "1.1"'),
        ("a: b\npassword: !secret", "line 2: a word that begins with ! is a tag"),
    ],
)
def test_input_that_loses_a_value_is_a_warning_or_else_an_error(text: str, warning: str) -> None:
    warnings: list[str] = []
    load(text, KUBERNETES, warnings.append)
    [message] = warnings
    assert message.startswith(warning)
    assert "secret" not in message
    with pytest.raises(YamlError):
        load(text, KUBERNETES)


@pytest.mark.parametrize(("rest", "count"), [("", 0), ("---\n", 0), ("---\nb: 1", 1), ("---\nb: [", 1)])
def test_an_ignored_document_is_a_warning(rest: str, count: int) -> None:
    warnings: list[str] = []
    assert compose_first(f"a: 1\n{rest}", GO_YAML_3, warnings.append) is not None
    assert len(warnings) == count


def test_a_change_of_an_alias_leaves_its_anchor_alone() -> None:
    [data] = load("a: &x {b: 1}\nc: *x", GO_YAML_3)
    data["c"].clear()
    assert data["a"] == {"b": 1}


def test_joined_files_may_each_have_a_byte_order_mark() -> None:
    assert load("a: 1\n---\n\ufeffb: 2\n", KUBERNETES) == [{"a": 1}, {"b": 2}]


@pytest.mark.slow
def test_no_other_module_reads_yaml() -> None:
    packages = ("control", "cri_runtime", "ctl", "knarr", "proxy", "raftstore")
    files = [file for package in packages for file in (ROOT / package).rglob("*.py")]
    reading = re.compile(r"(?m)^[^#\n]*\byaml\.(\w*load\w*\(|compose\w*\(|parse\(|\w*Loader)")
    assert [file.name for file in files if reading.search(file.read_text(encoding="utf-8"))] == ["composer.py"]
