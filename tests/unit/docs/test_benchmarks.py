"""docs/benchmarks.md is generated section by section, and the README's figures come from it."""

from pathlib import Path

from bench import page
from bench.report import Row, Section

ROOT = Path(__file__).resolve().parents[3]
ORDER = ("store", "images")
README = "Before.\n\n| | knarr | counterpart |\n| --- | ---: | ---: |\n| old | 1 | 2 |\n\nAfter.\n"


def store(rate: float) -> Section:
    return Section("store", "Store", [Row("3 members: puts, 64 clients", "per s", rate, 2000, "etcd 3.6")])


IMAGES = Section(
    "images",
    "Images",
    [Row("pull and unpack", "s", 2, 8, "containerd", False), Row("pull and unpack", "s", 2, 12, "skopeo", False)],
)


def written(*sections: Section, text: str = "", machine: str = "2 cores.") -> str:
    for section in sections:
        text = page.with_section(text, section, "--rounds 2", machine, ORDER)
    return text


def test_a_section_that_runs_again_replaces_only_itself() -> None:
    assert written(IMAGES, store(1000), store(3000)) == written(store(3000), IMAGES)


def test_figures_of_other_hardware_are_removed() -> None:
    assert "Images" not in written(store(1000), text=written(IMAGES), machine="8 cores.")


def test_a_ratio_is_bold_where_the_peer_is_better() -> None:
    assert "| 1,000 | 2,000 | **0.50** |" in written(store(1000))
    assert "| 3,000 | 2,000 | 1.50 |" in written(store(3000))


def test_the_readme_shows_the_figures_of_the_page() -> None:
    writes = "| durable writes, 64 clients, three members | 1,000/s | etcd 3.6: 2,000/s |\n"
    pull = "| pull and unpack 500 MB | 2 s | containerd: 8 s |\n"
    text = written(store(1000), IMAGES)
    assert page.with_headlines(README, text) == README.replace("| old | 1 | 2 |\n", writes + pull)
    text = written(Section("store", "Store", skipped="etcd not installed"), text=text)
    assert "Not measured: etcd not installed" in text
    assert page.with_headlines(README, text) == README.replace("| old | 1 | 2 |\n", pull)


def test_the_readme_agrees_with_the_page() -> None:
    readme, figures = (ROOT / "README.md").read_text(), (ROOT / "docs/benchmarks.md").read_text()
    assert readme == page.with_headlines(readme, figures)
