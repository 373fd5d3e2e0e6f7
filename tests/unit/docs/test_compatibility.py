"""docs/compatibility.md matches the output of its generator."""

import runpy
from pathlib import Path

DOCS = Path(__file__).resolve().parents[3] / "docs"


def test_the_page_is_up_to_date() -> None:
    expected = runpy.run_path(str(DOCS / "generate_compatibility.py"))["render"]()
    assert (DOCS / "compatibility.md").read_text() == expected, "run: python docs/generate_compatibility.py"
