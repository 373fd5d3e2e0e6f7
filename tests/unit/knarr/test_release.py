"""The version of knarr with its commit, for every layout of a git checkout."""

import os
import subprocess
from pathlib import Path
from runpy import run_path

import pytest
from packaging.version import Version

from knarr.installation.release import HOME, VERSION, package_version, release

COMMIT = "0123456789abcdef0123456789abcdef01234567"


@pytest.mark.parametrize("form", ["detached", "branch", "packed", "worktree"])
def test_the_commit_of_a_checkout_is_reported(tmp_path: Path, form: str) -> None:
    git = tmp_path / ("of/main" if form == "worktree" else ".git")
    (git / "refs/heads").mkdir(parents=True)
    (git / "HEAD").write_text(f"{COMMIT}\n" if form == "detached" else "ref: refs/heads/a/b\n")
    if form == "branch":
        (git / "refs/heads/a").mkdir()
        (git / "refs/heads/a/b").write_text(f"{COMMIT}\n")
    if form == "packed":
        (git / "packed-refs").write_text(f"# pack-refs\n{'f' * 40} refs/heads/b\n{COMMIT} refs/heads/a/b\n")
    if form == "worktree":
        (tmp_path / ".git").write_text("gitdir: of/main\n")
        (git / "commondir").write_text("..\n")
        (tmp_path / "of/refs/heads/a").mkdir(parents=True)
        (tmp_path / "of/refs/heads/a/b").write_text(f"{COMMIT}\n")
    assert release(tmp_path) == f"{VERSION}+01234567"


@pytest.mark.parametrize(
    ("installed", "expected"), [("0.1.0", ""), ("0.1.0.dev1+fc3e2329", "+fc3e2329"), ("0.1.0+1234567", "+01234567")]
)
def test_without_a_checkout_the_package_names_its_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, installed: str, expected: str
) -> None:
    monkeypatch.setattr("importlib.metadata.version", lambda name: installed)
    assert release(tmp_path) == VERSION + expected


def test_the_package_version_increases_with_each_commit_in_any_form_of_the_source(tmp_path: Path) -> None:
    def git(*args: str, at: str = "2031-01-01T00:00:00Z") -> str:
        command = ["git", "-C", str(full), "-c", "user.name=a", "-c", "user.email=a@a.test", *args]
        return subprocess.check_output(command, env={**os.environ, "GIT_COMMITTER_DATE": at}, text=True)

    full = tmp_path / "full"
    (full / "knarr/installation").mkdir(parents=True)
    for name in (".gitattributes", "knarr/installation/release.py"):
        (full / name).write_bytes((HOME / name).read_bytes())
    unknown = package_version(full)
    git("init", "-q")
    git("add", ".")
    git("commit", "-qm", "first")
    first = Version(package_version(full))
    git("commit", "-qm", "second", "--allow-empty", at="2030-12-31T20:00:01-04:00")
    second = f"{VERSION}.dev20310101000001+{git('rev-parse', 'HEAD')[:8]}"
    assert package_version(full) == second
    last_of_0_7 = Version("0.7.0.post20991231235959+ffffffff")
    assert last_of_0_7 < Version(unknown) < first < Version(second) < Version(VERSION)
    assert package_version(full / "knarr") == unknown, "the repository around the source is another project's"

    git("clone", "-q", "--depth=1", f"file://{full}", str(tmp_path / "shallow"))
    assert package_version(tmp_path / "shallow") == second
    git("archive", "-o", str(tmp_path / "source.tar"), "HEAD")
    subprocess.run(["tar", "xf", "source.tar", "--one-top-level=archive"], cwd=tmp_path, check=True)
    assert run_path(str(tmp_path / "archive/knarr/installation/release.py"))["package_version"]() == second
    (tmp_path / "PKG-INFO").write_text(f"Metadata-Version: 2.4\nName: knarr\nVersion: {second}\n")
    assert package_version(tmp_path) == second
