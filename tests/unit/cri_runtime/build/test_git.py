"""ADD of git repositories, from a local git daemon."""

import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from support.reservations import free_port

from knarr.cri_runtime.build.context import remote
from knarr.cri_runtime.build.errors import BuildError, DockerfileError, StepFailed
from knarr.cri_runtime.build.git import Repository, parse_repository

pytestmark = pytest.mark.slow

COMMIT_TIME_S = 1_000_000_000


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("https://github.com/x/y.git", Repository("https://github.com/x/y.git")),
        ("https://github.com/x/y.git#v1:docs/a", Repository("https://github.com/x/y.git", "v1", "docs/a")),
        ("git@github.com:x/y.git#:docs", Repository("git@github.com:x/y.git", "HEAD", "docs")),
        ("git://host/y", Repository("git://host/y")),
        ("ssh://git@host/y.git#main", Repository("ssh://git@host/y.git", "main")),
        (
            "https://host/y.git?branch=b&subdir=/a&commit=abc1&keep-git-dir&submodules=0",
            Repository("https://host/y.git", "refs/heads/b", "a", "abc1", keep_git=True, submodules=False),
        ),
        ("https://host/x.tar.gz", None),
        ("local/x.git", None),
    ],
)
def test_git_sources_are_recognized_as_repositories(source: str, expected: Repository | None) -> None:
    assert parse_repository(source) == expected


@pytest.fixture
def repository(tmp_path: Path) -> Iterator[str]:
    """The URL of a repository with the tag v1, and one more commit on main."""
    directory = tmp_path / "served" / "r"
    directory.mkdir(parents=True)

    def git(*args: str) -> None:
        identity = {f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in _IDENTITY.items()}
        subprocess.run(["git", *args], cwd=directory, check=True, env={"PATH": os.environ["PATH"], **identity})

    git("init", "-q", "-b", "main")
    (directory / "docs").mkdir()
    (directory / "docs/a").write_text("first")
    (directory / "run").write_text("#!")
    (directory / "run").chmod(0o755)
    git("add", ".")
    git("commit", "-qm", "one")
    git("tag", "v1")
    (directory / "docs/a").write_text("second")
    git("commit", "-qam", "two")
    command = ["git", "daemon", "--export-all", f"--base-path={directory.parent}"]
    command += ["--verbose", "--log-destination=stderr"]
    yield from _serve(command)


_IDENTITY = {"NAME": "n", "EMAIL": "e@example", "DATE": f"{COMMIT_TIME_S} +0000"}


def _serve(command: list[str]) -> Iterator[str]:
    port = free_port()
    command = [*command, "--listen=127.0.0.1", f"--port={port}", "--reuseaddr"]
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL, start_new_session=True)
    try:
        deadline = time.monotonic() + 60
        while not _connects(port):
            assert process.poll() is None and time.monotonic() < deadline
            time.sleep(0.02)
        yield f"git://127.0.0.1:{port}/r"
    finally:
        os.killpg(process.pid, 15)  # git daemon runs as a child of git
        process.wait(20)


def _connects(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_a_repository_may_be_the_context(repository: str) -> None:
    with ExitStack() as opened:
        directory = remote.clone(f"{repository}#v1:docs", opened)
        assert [(path.name, path.read_text()) for path in directory.iterdir()] == [("a", "first")]
        with pytest.raises(BuildError, match='no directory "nosuch"'):
            remote.clone(f"{repository}#main:nosuch", opened)
    assert not directory.exists()


@pytest.mark.root(privileged=False)
async def test_a_repository_becomes_files(build: Any, repository: str) -> None:
    result = await build(f"FROM scratch\nADD {repository} /src\nADD --chown=5:6 {repository}#v1:docs /old\n")
    files = await result.files()
    assert files == {
        "src": None,
        "src/docs": None,
        "src/docs/a": "second",
        "src/run": "#!",
        "old": None,
        "old/a": "first",
    }
    assert await result.stat("src/run") == (0o755, 0, 0) and await result.stat("old/a") == (0o644, 5, 6)
    top = next(path for path in await result.store.lower_dirs(result.image.id) if (path / "src").exists())
    assert int((top / "src/run").stat().st_mtime) == COMMIT_TIME_S
    again = await build(f"FROM scratch\nADD {repository} /src\nADD --chown=5:6 {repository}#v1:docs /old\n")
    assert again.cached == 2 and again.image.id == result.image.id


@pytest.mark.parametrize("source", ["--keep-git-dir=true {}#main", "{}?ref=main&keep-git-dir=1"])
@pytest.mark.root(privileged=False)
async def test_the_history_may_be_kept(build: Any, repository: str, source: str) -> None:
    text = f"FROM scratch\nADD {source.format(repository)} /src"
    result = await build(text)
    (top, *_) = await result.store.lower_dirs(result.image.id)
    safe = ["git", "-c", f"safe.directory={top / 'src'}", "status", "--porcelain"]
    assert subprocess.run(safe, cwd=top / "src", check=True, capture_output=True).stdout == b""  # noqa: ASYNC221
    assert (await build(text)).cached == 1


@pytest.mark.root(privileged=False)
async def test_a_commit_is_checked(build: Any, repository: str) -> None:
    with pytest.raises(StepFailed, match=r"Dockerfile:2: .*--checksum=0000000, but v1 is the commit") as caught:
        await build(f"FROM scratch\nADD --checksum=0000000 {repository}#v1 /src")
    commit = re.search(r"commit ([0-9a-f]{40})", str(caught.value))
    assert commit is not None
    for ref in (commit[1], commit[1][:10]):
        result = await build(f"FROM scratch\nADD --checksum={commit[1]} {repository}#{ref} /src")
        assert (await result.files())["src/docs/a"] == "first"


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("#nosuch /x", "couldn't find remote ref nosuch"),
        ("#:nosuch /x", '"/nosuch" is not in'),
        ("?brunch=main /x", "unknown query parameter brunch: use ref, branch, tag"),
        ("x /x", "git fetch: "),
    ],
)
async def test_a_missing_repository_or_ref_is_reported(build: Any, repository: str, rest: str, message: str) -> None:
    with pytest.raises(StepFailed, match=f"Dockerfile:2: .*{message}"):
        await build(f"FROM scratch\nADD {repository}{rest}")


async def test_a_node_without_git_reports_it(build: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(StepFailed, match="needs git on this node"):
        await build("FROM scratch\nADD git://127.0.0.1:1/x /x")


async def test_the_flag_is_checked(build: Any) -> None:
    with pytest.raises(DockerfileError, match="--keep-git-dir=true or false, not 1"):
        await build("FROM scratch\nADD --keep-git-dir=1 git://x/y /x")
