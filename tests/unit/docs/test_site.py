"""The generated pages are current, the site builds, and its index leads to every page."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"
RENDER = """
import runpy, sys
sys.stdout.write(runpy.run_path("tools/generate_reference.py")["PAGES"][sys.argv[1]]())
"""


def test_the_compatibility_page_is_current() -> None:
    expected = runpy.run_path(str(ROOT / "tools/generate_compatibility.py"))["render"]()
    assert (DOCS / "reference/compatibility.md").read_text() == expected, "run: make docs"


@pytest.mark.parametrize("page", ["ctl.md", "python-api.md"])
def test_the_reference_is_current(page: str) -> None:
    """A new process renders it, since other tests change module state, such as the known kinds."""
    expected = subprocess.run(
        [sys.executable, "-c", RENDER, page], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert (DOCS / "reference" / page).read_text() == expected.stdout, "run: make docs"


def test_the_site_builds_without_a_broken_link_and_has_every_page(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "mkdocs", "build", "--site-dir", tmp_path]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    pages = [path.relative_to(ROOT) for path in DOCS.rglob("*.md") if path.name != "README.md"]
    assert [page for page in pages if not (tmp_path / page.with_suffix(".html")).exists()] == []
    assert "--port-offset" in (tmp_path / "search/search_index.json").read_text()


def test_the_index_lists_every_page() -> None:
    index = (DOCS / "README.md").read_text()
    pages = [str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md") if path.parent.name != "learn"]
    assert [page for page in pages if f"]({page})" not in index] == ["README.md"]
