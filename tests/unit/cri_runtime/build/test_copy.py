"""The items of a COPY: sorted, repeatable, and never all in memory at once."""

import os
import tracemalloc
from pathlib import Path

import pytest

from knarr.cri_runtime.build.attributes import CopyFlags
from knarr.cri_runtime.build.copy import CopyPlan, Source
from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.fingerprint import fingerprint
from knarr.cri_runtime.build.items import Items
from knarr.cri_runtime.build.state import CopyFiles
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.trees.tree import Tree


def action(*sources: str, target: str = "/app/", **more: object) -> CopyFiles:
    return CopyFiles(1, sources, target, "", "", None, (), (), False, **more)  # type: ignore[arg-type]


def plan(context: Tree, stage: Tree, copy: CopyFiles) -> Items:
    copy_plan = CopyPlan(copy, Stack([stage]), CopyFlags(None, None, 0))
    for text in copy.sources:
        copy_plan.add(text, Source(Stack([context]), "the build context", False))
    return copy_plan.items()


def make(root: Path, directories: int) -> Path:
    for number in range(directories):
        (root / f"d{number}").mkdir(parents=True)
        for name in range(50):
            (root / f"d{number}" / f"f{name}").write_text(f"{number} {name}")
    return root


@pytest.fixture
def empty(tmp_path: Path) -> Path:
    (tmp_path / "stage").mkdir()
    return tmp_path / "stage"


def test_items_are_sorted_and_can_be_iterated_again(tmp_path: Path, empty: Path) -> None:
    with Tree(make(tmp_path / "c", 3)) as context, Tree(empty) as stage:
        items = plan(context, stage, action("d2", "d0/f1", "/d1", "d0/f1", target="/x/y/"))
        targets = ["/".join(item.target) for item in items]
        assert targets[:3] == ["x", "x/y", "x/y/f0"] and targets == sorted(set(targets))
        assert len(targets) == 52 and targets == ["/".join(item.target) for item in items]
        later = {item.target[-1]: item.source for item in items}
        assert later["f1"] is not None and later["f1"][0] == ("d0", "f1")  # the last source wins
        assert later["f2"] is not None and later["f2"][0] == ("d1", "f2")


def test_existing_directories_are_items_too(tmp_path: Path, empty: Path) -> None:
    (empty / "app/d0").mkdir(parents=True)
    with Tree(make(tmp_path / "c", 2)) as context, Tree(empty) as stage:
        targets = ["/".join(item.target) for item in plan(context, stage, action("."))]
        assert {"app", "app/d0", "app/d0/f0", "app/d1"} <= {*targets}
        (empty / "app/d1").write_text("no directory")
        with pytest.raises(StepFailed, match='"/app/d1" is not a directory in the image'):
            list(plan(context, stage, action(".")))


@pytest.mark.slow
def test_memory_does_not_grow_with_the_context(tmp_path: Path, empty: Path) -> None:
    def peak(directories: int) -> int:
        with Tree(make(tmp_path / str(directories), directories)) as context, Tree(empty) as stage:
            tracemalloc.start()
            try:
                fingerprint(plan(context, stage, action(".")), notes=10)
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    peak(1)  # warms up the caches
    assert peak(60) < peak(6) + 100_000  # 2,700 files more


def open_files() -> int:
    return sum(1 for _ in Path("/proc/self/fd").iterdir())


def test_a_deep_tree_keeps_few_directories_open(tmp_path: Path, empty: Path) -> None:
    deep = tmp_path / "c" / "/".join(["d"] * 150)
    deep.mkdir(parents=True)
    for above in (deep, *deep.parents[:149]):
        (above / "f").write_text("deep")
        (above / "a").write_text("first")
    with Tree(tmp_path / "c") as context, Tree(empty) as stage:
        items = 0
        max_open = 0
        open_before = open_files()
        for item in plan(context, stage, action(".")):
            items += 1
            max_open = max(max_open, open_files())
            assert item.directory_fd < 0 or item.source is None or os.stat(item.target[-1], dir_fd=item.directory_fd)
        assert items == 1 + 3 * 150
        assert max_open < open_before + 60  # counted before, since garbage collection may close descriptors
        assert fingerprint(plan(context, stage, action(".")))
