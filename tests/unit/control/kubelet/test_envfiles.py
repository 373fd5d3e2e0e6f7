"""``fileKeyRef``: the syntax of env files, and reading them from a volume that a container controls."""

import os
from pathlib import Path
from typing import Any

import pytest

from knarr.control.kubelet.decisions.env import ConfigError, Sources, environment
from knarr.control.kubelet.decisions.envfile import lookup
from knarr.control.kubelet.storage.envfiles import BYTES_MAX, read_env_files


@pytest.mark.parametrize(
    ("content", "value"),
    [
        (b"# K='no'\n\n  K='a $B \\n # c'  # comment\nK='second'", b"a $B \\n # c"),
        (b"A='x\nK=inside\n'\r\nK='one\r\ntwo'\r\n", b"one\ntwo"),
        (b"K='a=b'\nbroken", b"a=b"),
        (b"K= 'x'", b""),
        (b"KEY='x'", b""),
    ],
)
def test_values(content: bytes, value: bytes) -> None:
    assert lookup(content, "K") == value


@pytest.mark.parametrize(
    "line", ["secret", "='secret'", "K ='secret'", "K=secret", 'A="secret"', "K=", "K='secret", "K='a'secret"]
)
def test_a_syntax_error_names_the_line_but_not_its_text(line: str) -> None:
    with pytest.raises(ValueError, match=r"^line 2: ") as raised:
        lookup(f"B='ok'\n{line}\n".encode(), "K")
    assert "secret" not in str(raised.value)


@pytest.fixture
def resolve(pod: Any, tmp_path: Path) -> Any:
    (tmp_path / "volume").mkdir()

    def read(path: str, key: str = "K", optional: bool = False) -> Any:
        ref = {"volumeName": "v", "path": path, "key": key, "optional": optional}
        web = pod(
            {"name": "main", "env": [{"name": "X", "valueFrom": {"fileKeyRef": ref}}, {"name": "Y", "value": "$(X)"}]}
        )
        files = read_env_files(web.spec.containers[0], {"v": str(tmp_path / "volume")})
        return environment(web, web.spec.containers[0], Sources(env_files=files))

    return read


def test_a_missing_file_or_key_is_an_error_unless_it_is_optional(resolve: Any, tmp_path: Path) -> None:
    (tmp_path / "volume/env").write_text("K='v'\n")
    assert resolve("env") == {"X": b"v", "Y": "v"}
    for path, key in (("env", "OTHER"), ("absent", "K")):
        assert "X" not in resolve(path, key, optional=True)
        with pytest.raises(ConfigError, match="not found"):
            resolve(path, key)


def test_links_stay_inside_the_volume(resolve: Any, tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    (tmp_path / "outside").write_text("K='node'\n")
    (volume / "inside").write_text("K='pod'\n")
    for name, target in (
        ("relative", "../outside"),
        ("absolute", tmp_path / "outside"),
        ("up", ".."),
        ("good", "inside"),
    ):
        (volume / name).symlink_to(target)
    assert resolve("good")["X"] == b"pod"
    for path in ("relative", "absolute", "up/outside"):
        with pytest.raises(ConfigError, match="not found"):
            resolve(path)


def test_only_small_regular_files_are_read(resolve: Any, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "volume/fifo")
    (tmp_path / "volume/large").write_bytes(b"#" * (BYTES_MAX + 1))
    (tmp_path / "volume/binary").write_bytes(b"K='a\0b'")
    for path, message in (
        ("fifo", "not a regular file"),
        (".", "not a regular file"),
        ("large", "1 MiB"),
        ("binary", "NUL"),
    ):
        with pytest.raises(ConfigError, match=message):
            resolve(path, optional=True)
