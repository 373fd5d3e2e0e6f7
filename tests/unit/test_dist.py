"""The parts of ``make dist`` that need neither a build nor a cluster."""

import runpy
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TOOL = runpy.run_path(str(ROOT / "tools/dist.py"))
URL = "https://example.com/blob/v1"
UNCHANGED = "`a[0](b)` and [kind](https://example.com/kind)\n\n```\n[c](d)\n```\n"


@pytest.mark.parametrize(
    ("readme", "plain", "linked"),
    [
        ("[`ctl\ndev`](docs/a.md#b).", "`ctl\ndev`.", f"[`ctl\ndev`]({URL}/docs/a.md#b)."),
        ("[limits](#limits)", "limits", f"[limits]({URL}/README.md#limits)"),
        ("![The UI](docs/ui.png)", "", ""),
        (UNCHANGED, UNCHANGED, UNCHANGED),
    ],
)
def test_relative_links_become_text_or_lead_to_the_url(readme: str, plain: str, linked: str) -> None:
    assert TOOL["description"](readme, "") == plain
    assert TOOL["description"](readme, URL) == TOOL["description"](readme, f"{URL}/") == linked


@pytest.mark.parametrize("readme", ["[a][b]\n\n[b]: docs/a.md", '<img src="docs/a.md">', '[a](docs/a.md "title")'])
def test_a_relative_link_in_another_form_is_refused(readme: str) -> None:
    with pytest.raises(SystemExit, match=r"would break on PyPI: docs/a\.md"):
        TOOL["description"](readme, "")


def test_the_readme_can_be_the_description() -> None:
    assert "](docs/" not in TOOL["description"]((ROOT / "README.md").read_text(), "")


def test_an_sdist_does_not_depend_on_times_owners_or_order(tmp_path: Path) -> None:
    def pack(number: int, names: str) -> bytes:
        sdist = tmp_path / f"{number}.tar.gz"
        with tarfile.open(sdist, "w:gz") as archive:
            for name in names:
                (tmp_path / name).write_text(name)
                member = archive.gettarinfo(tmp_path / name, name)
                member.mtime, member.uid, member.uname = number + 0.5, number, names
                with (tmp_path / name).open("rb") as file:
                    archive.addfile(member, file)
        TOOL["normalize"](sdist, 1000)
        return sdist.read_bytes()

    assert pack(1, "ab") == pack(2, "ba")
    with tarfile.open(tmp_path / "2.tar.gz") as archive:
        assert [archive.extractfile(member).read() for member in archive] == [b"a", b"b"]


def test_uncommitted_changes_are_refused_and_leave_nothing_to_upload(tmp_path: Path) -> None:
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools/dist.py", tmp_path / "tools")
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    subprocess.run("git init -q && git add tools && mkdir dist", shell=True, cwd=tmp_path, check=True)
    (old := tmp_path / "dist" / TOOL["WHEEL"]).touch()
    result = subprocess.run([sys.executable, tmp_path / "tools/dist.py"], capture_output=True, text=True)
    assert result.returncode == 1 and "commit or undo these changes" in result.stderr
    assert not old.exists()
