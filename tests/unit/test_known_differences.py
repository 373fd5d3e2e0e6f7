"""The list of known differences from Kubernetes cannot hide new ones, or keep outdated ones."""

from pathlib import Path

from support.known_differences import unexpected


def test_new_and_outdated_differences_are_reported(tmp_path: Path) -> None:
    file = tmp_path / "known.yaml"
    file.write_text("api: [{match: ^wording, reason: Go's names, at_most: 1}]")
    assert unexpected("api", ["wording a"], True, file) == unexpected("api", [], False, file) == []
    assert unexpected("api", ["verdict a"], False, file) == ["new difference: verdict a"]
    assert unexpected("api", ["wording a", "wording b"], False, file) == ["2 differences instead of 1: Go's names"]
    assert unexpected("api", [], True, file) == ["no longer applies: Go's names"]


def test_an_entry_can_be_limited_to_versions(tmp_path: Path) -> None:
    file = tmp_path / "known.yaml"
    file.write_text("api: [{match: a, reason: a newer rule, versions: ['1.34']}]")
    assert unexpected("api", ["a"], True, file, "1.34") == []
    assert unexpected("api", ["a"], True, file, "1.36") == ["new difference: a"]
