"""Contexts, arguments and progress of ``ctl image``."""

import io
import os
import tarfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.containers.image_names import familiar
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import tar_directory
from knarr.ctl.lib.console.progress import Transfer
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.build.context import read_dockerfile, read_ignore
from knarr.ctl.projects.build.flags import read_build_args
from knarr.ctl.projects.build.request import Build
from knarr.ctl.projects.build.run import to_start
from knarr.linux.directories import remove_tree


def names(data: bytes) -> list[str]:
    """The names in a tar."""
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert all(entry.uid == entry.gid == 0 for entry in tar)
        return tar.getnames()


def test_a_directory_is_archived_without_ignored_files(tmp_path: Path) -> None:
    for path in ("a/keep", "a/drop", "b/deep/x", ".git/config"):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(path)
    (tmp_path / "link").symlink_to("a")
    os.mkfifo(tmp_path / "fifo")
    (tmp_path / ("n" * 200)).write_text("long")
    ignore = Ignore([".git", "b", "!b/deep/x", "a/d*"])
    assert names(b"".join(tar_directory(tmp_path, ignore))) == [
        "a",
        "a/keep",
        "b",
        "b/deep",
        "b/deep/x",
        "link",
        "n" * 200,
    ]


def test_an_empty_directory_is_an_empty_tar(tmp_path: Path) -> None:
    assert names(b"".join(tar_directory(tmp_path, Ignore()))) == []


def test_a_missing_dockerfile_is_named(tmp_path: Path) -> None:
    with pytest.raises(CtlError, match=r"cannot read the Dockerfile .*/Dockerfile: No such file.*-f specifies another"):
        read_dockerfile(tmp_path, None)
    with pytest.raises(CtlError, match="is a directory"):
        read_dockerfile(tmp_path, str(tmp_path))


def test_the_dockerfile_is_found_below_the_context_too(tmp_path: Path) -> None:
    (tmp_path / "other").write_text("FROM a")
    assert read_dockerfile(tmp_path, "other") == b"FROM a"


def test_a_dockerfiles_own_ignore_file_wins(tmp_path: Path) -> None:
    (tmp_path / ".dockerignore").write_text("x")
    (tmp_path / "Dockerfile.dockerignore").write_text("y")
    assert read_ignore(tmp_path, None).excludes("y")
    assert not read_ignore(tmp_path, None).excludes("x")
    (tmp_path / "Dockerfile.dockerignore").unlink()
    assert read_ignore(tmp_path, None).excludes("x")


def test_context_files_may_have_lowercase_names_and_other_encodings(tmp_path: Path) -> None:
    (tmp_path / "dockerfile").write_text("FROM a")
    (tmp_path / "dockerfile.dockerignore").write_bytes("# ü\r\nx\r\n".encode("utf-16"))
    assert read_dockerfile(tmp_path, None) == b"FROM a"
    assert read_ignore(tmp_path, None).excludes("x") and not read_ignore(tmp_path, None).excludes("# ü")


def test_hard_links_are_sent_once(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("x" * 1000)
    (tmp_path / "b").hardlink_to(tmp_path / "a")
    with tarfile.open(fileobj=io.BytesIO(b"".join(tar_directory(tmp_path, Ignore())))) as tar:
        assert [(entry.name, entry.linkname) for entry in tar] == [("a", ""), ("b", "a")]


def test_build_arguments_may_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FROM_ENV", "1")
    assert read_build_args(["A=b=c", "FROM_ENV", "UNSET", "EMPTY="]) == {"A": "b=c", "FROM_ENV": "1", "EMPTY": ""}


def _build_args(texts):
    return to_start(Build(build_args=read_build_args(texts))).build_args


def test_proxies_in_dockers_config_become_build_arguments(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.delenv("SOURCE_DATE_EPOCH", raising=False)
    assert _build_args([]) == {}
    (tmp_path / "config.json").write_text('{"proxies": {"default": {"httpProxy": "http://p:3128", "noProxy": "x"}}}')
    assert _build_args(["NO_PROXY=y"]) == {"HTTP_PROXY": "http://p:3128", "NO_PROXY": "y"}
    (tmp_path / "config.json").write_text("{")
    assert _build_args([]) == {} and "config.json" in capsys.readouterr().err


def test_source_date_epoch_comes_from_the_environment_unless_overridden(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.delenv("SOURCE_DATE_EPOCH", raising=False)
    assert _build_args(["A=1"]) == {"A": "1"}
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "17")
    assert _build_args(["A=1"]) == {"A": "1", "SOURCE_DATE_EPOCH": "17"}
    assert _build_args(["SOURCE_DATE_EPOCH=18"]) == {"SOURCE_DATE_EPOCH": "18"}


@pytest.mark.parametrize(
    ("full", "short"),
    [
        ("docker.io/library/kubia:latest", "kubia:latest"),
        ("docker.io/luksa/kubia:v1", "luksa/kubia:v1"),
        ("localhost:5000/kubia:v1", "localhost:5000/kubia:v1"),
    ],
)
def test_names_are_shown_short(full: str, short: str) -> None:
    assert familiar(full) == short


class Terminal(io.StringIO):
    """A terminal that records its output."""

    def isatty(self) -> bool:
        """Claim to be a terminal."""
        return True


def progress(number: int, status: str, current: int = 0) -> SimpleNamespace:
    """Return a progress message."""
    return SimpleNamespace(id=f"sha256:{number:064x}", status=status, current_bytes=current, total_bytes=100, text="")


def test_without_a_terminal_each_change_is_one_line() -> None:
    out = io.StringIO()
    display = Transfer(out)
    for message in (progress(1, "downloading", 1), progress(1, "downloading", 50), progress(1, "done")):
        display.show(message)
    assert out.getvalue() == "000000000000: Downloading\n000000000000: Complete\n"


def test_on_a_terminal_lines_are_updated_in_place() -> None:
    out = Terminal()
    display = Transfer(out)
    for message in (progress(1, "downloading", 50), progress(16**63, "exists"), progress(1, "done")):
        display.show(message)
    first, second, rewritten = out.getvalue().split("\n")
    assert first == "000000000000: Downloading [===============>               ] 50B/100B"
    assert second == "100000000000: Already exists"
    assert rewritten == "\x1b[2A\r\x1b[K000000000000: Complete\x1b[2B\r"


def test_a_context_may_be_deeper_than_the_recursion_limit(tmp_path: Path) -> None:
    fd = os.open(tmp_path, os.O_RDONLY)
    for _ in range(1200):
        os.mkdir("d", dir_fd=fd)
        inner = os.open("d", os.O_RDONLY, dir_fd=fd)
        os.close(fd)
        fd = inner
    os.close(fd)
    archive = io.BytesIO(b"".join(tar_directory(tmp_path, Ignore())))
    with tarfile.open(fileobj=archive) as tar:
        assert max(name.count("/") for name in tar.getnames()) == 1199
    remove_tree(tmp_path / "d")  # pytest's cleanup is recursive


def test_the_target_of_a_link_is_sent_as_it_is_written(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("./ro/")
    with tarfile.open(fileobj=io.BytesIO(b"".join(tar_directory(tmp_path, Ignore())))) as tar:
        assert tar.getmember("link").linkname == "./ro/"
