"""Regular expressions and wildcards match what they match in Go, and never take exponential time.

``judges/patterns.json`` has one character for each generated question. They are the answers of Go 1.27's ``regexp`` and
``path/filepath``, of moby/patternmatcher 0.6.1, and of bmatcuk/doublestar 4.9.1.
"""

import json
import os
from pathlib import Path

import pytest

from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.expansion import expand
from knarr.ctl.lib.globs import glob
from knarr.formats import patterns, wildcards
from tests.support.go import GO, ask_go
from tests.unit.knarr.pattern_questions import NOT_UTF8, answer, questions

JUDGE = Path(__file__).parent / "judges/patterns.go"
RECORDED = {rule: "".join(lines) for rule, lines in json.loads(JUDGE.with_suffix(".json").read_text()).items()}
RECORDED_SEED = 0


def differences(rule: str, pairs: list[tuple[str, str]], expected: str) -> list[tuple[str, str, str]]:
    return [(*pair, right) for pair, right in zip(pairs, expected, strict=True) if answer(rule, *pair) != right]


@pytest.mark.parametrize("rule", RECORDED)
def test_the_answers_are_those_recorded_from_go(rule: str) -> None:
    assert differences(rule, questions(rule, RECORDED_SEED, len(RECORDED[rule])), RECORDED[rule]) == []


@pytest.mark.long
@pytest.mark.needs(GO)
@pytest.mark.parametrize("rule", ["search", "fullmatch", "wildcard"])
def test_the_answers_are_those_of_go(rule: str) -> None:
    pairs = questions(rule, RECORDED_SEED, 100_000)
    answers = "".join(ask_go(JUDGE, ([rule, *(os.fsencode(word).hex() for word in pair)] for pair in pairs)))
    assert answers.startswith(RECORDED[rule])
    assert differences(rule, pairs, answers) == []


def test_many_stars_do_not_backtrack() -> None:
    name = "-".join(map(str, range(60)))
    path = "/".join("a" * 60)
    for suffix, is_match in ((".log", True), (".txt", False)):
        assert wildcards.matches("*-" * 20 + "*.log", name + suffix) is is_match
        assert Ignore(["*-" * 20 + "*.log"]).excludes(name + suffix) is is_match
        assert Ignore(["**/a/" * 20 + "*.log"]).excludes(path + suffix) is is_match
        assert wildcards.matches_doublestar("**/a/" * 20 + "*.log", path + suffix) is is_match
        assert wildcards.matches_doublestar("{a,a}" * 60 + ".log", "a" * 60 + suffix) is is_match
        assert patterns.fullmatch(r"(a+)+\.log", "a" * 60 + suffix) is is_match
    assert expand("${A##*${B}b}", {"A": "a" * 16000, "B": "a" * 500}) == "a" * 16000
    assert wildcards.is_malformed("[" * 100_000)


def test_a_directory_is_not_pruned_if_an_alternative_keeps_a_file_in_it() -> None:
    ignore = Ignore(["*", "!x/?|b/c"])
    assert not ignore.excludes("b/c")
    assert not ignore.prunes("b")


def test_a_dockerfile_replaces_parts_of_a_value_that_is_not_utf8() -> None:
    assert expand("${A%?c}|${A//b/x}", {"A": f"{NOT_UTF8}b{NOT_UTF8}c"}) == f"{NOT_UTF8}b|{NOT_UTF8}x{NOT_UTF8}c"


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("*.yaml", [".a.yaml", "a.yaml", "b.yaml", f"{NOT_UTF8}.yaml"]),
        ("[^a].yaml", ["b.yaml", f"{NOT_UTF8}.yaml"]),
        ("[!a].yaml", ["a.yaml"]),
        ("*/*", ["d/*", "d/c"]),
        ("d/\\*", ["d/*"]),
        ("d/c", ["d/c"]),
        ("missing/*", []),
        ("*/missing", []),
    ],
)
def test_glob_finds_the_files_that_go_finds(pattern: str, expected: list[str], tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    for name in (".a.yaml", "a.yaml", "b.yaml", f"{NOT_UTF8}.yaml", "d/c", "d/*"):
        (tmp_path / name).touch()
    assert glob(pattern, tmp_path) == glob(f"{tmp_path}/{pattern}") == [tmp_path / name for name in expected]
