"""Env files in common encodings, under the parsing rules of docker and of kubectl."""

from pathlib import Path

import pytest

from knarr.ctl.docker import flags
from knarr.ctl.kubectl.create.configuration import entries
from knarr.ctl.lib.console.envfiles import env_lines
from knarr.ctl.lib.errors import CtlError

CLEAN = "# who\n\nFIRST=1\n  TWO = \nBARE\n"
LINES = ["FIRST=1", "TWO = ", "BARE"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_lines_are_the_same_however_a_file_is_saved(encoding: str, end: str) -> None:
    assert list(env_lines(CLEAN.replace("\n", end).encode(encoding))) == LINES


def test_a_value_keeps_a_carriage_return() -> None:
    assert list(env_lines(b"A=1\r2\r\nB=3\n")) == ["A=1\r2", "B=3"]


def test_unicode_separators_do_not_split_lines() -> None:
    assert list(env_lines("A=1\u20282\x0b3\x854".encode())) == ["A=1\u20282\x0b3\x854"]


@pytest.mark.parametrize(("data", "text"), [(b"A=1\nB=\xff\n", "line 2 is not UTF-8"), (b"\xff\xfeA", "UTF-16")])
def test_a_file_that_is_not_text_is_reported(data: bytes, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        list(env_lines(data))


def write_env_file(directory: Path, text: str) -> Path:
    path = directory / "env"
    path.write_text(text)
    return path


def test_a_bare_name_takes_its_value_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOKEN", "abc")
    monkeypatch.delenv("GONE", raising=False)
    path = write_env_file(tmp_path, "TOKEN\nGONE\nEMPTY=\n")
    assert flags.parse_env([], [path], {"TOKEN": "abc"}) == ["TOKEN=abc", "EMPTY="]
    assert entries((), (), [str(path)]) == {"TOKEN": b"abc", "GONE": b"", "EMPTY": b""}


@pytest.mark.parametrize(
    ("text", "docker", "kubectl"),
    [
        ("export A=1", "variable 'export A' contains whitespaces: remove the 'export'", '"export A" is not a valid'),
        ("A = 1", "variable 'A ' contains whitespaces$", '"A " is not a valid key name'),
        ("=1", "no variable name on line '=1'", '"" is not a valid key name'),
    ],
)
def test_invalid_names_get_the_error_message_of_each_tool(tmp_path: Path, text: str, docker: str, kubectl: str) -> None:
    path = write_env_file(tmp_path, text)
    with pytest.raises(CtlError, match=docker):
        flags.parse_env([], [path], {})
    with pytest.raises(CtlError, match=kubectl):
        entries((), (), [str(path)])


def test_only_docker_allows_a_leading_digit(tmp_path: Path) -> None:
    path = write_env_file(tmp_path, "1A=1")
    assert flags.parse_env([], [path], {}) == ["1A=1"]
    with pytest.raises(CtlError, match="must not start with a digit"):
        entries((), (), [str(path)])
