"""``.dockerignore``: the reference's own examples, and that pruning never changes what is sent."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.build.context.ignore import Ignore, IgnoreError


@pytest.mark.parametrize(
    ("lines", "path", "out"),
    [
        (["# comment"], "x", False),
        (["*/temp*"], "somedir/temporary.txt", True),
        (["*/temp*"], "somedir/temp", True),
        (["*/temp*"], "temp", False),
        (["*/*/temp*"], "somedir/subdir/temporary.txt", True),
        (["temp?"], "tempa", True),
        (["temp?"], "temp", False),
        (["*.md", "!README.md"], "README.md", False),
        (["*.md", "!README.md"], "other.md", True),
        (["*.md", "!README*.md", "README-secret.md"], "README-secret.md", True),
        (["*.md", "README-secret.md", "!README*.md"], "README-secret.md", False),
        (["**/*.go"], "a/b/c.go", True),
        (["**/*.go"], "c.go", True),
        (["node_modules"], "node_modules/a/b", True),
        (["node_modules"], "a/node_modules", False),
        (["/a"], "a", True),
        (["a/"], "a/b", True),
        (["./a/../b"], "b", True),
        (["a/**"], "a/b/c", True),
        (["a**b"], "axyb", False),
        (["a**b"], "ax/b", True),
        (["**.md"], "a/b.md", True),
        (["**/*.md", "!docs"], "docs/guide.md", True),
        (["**/*.md", "!docs/**"], "docs/guide.md", False),
        (["../shared.txt"], "shared.txt", False),
        (["/../shared.txt"], "shared.txt", True),
        (["[a-c]x"], "bx", True),
        (["[^a]x"], "ax", False),
        (["\\*"], "*", True),
        (["\\*"], "x", False),
        (["  spaces  "], "spaces", True),
        (["*", "!a/b"], "a/b/c", False),
        (["*", "!a/b"], "a/c", True),
        ([""], "x", False),
        (["."], "x", False),
    ],
)
def test_patterns(lines: list[str], path: str, out: bool) -> None:
    assert Ignore(lines).excludes(path) is out


@pytest.mark.parametrize("line", ["[a-", "[a-]", "[]", "[^]", "x[", "x\\", "!"])
def test_an_invalid_pattern_is_refused_with_its_line_number(line: str) -> None:
    with pytest.raises(IgnoreError, match="line 2: "):
        Ignore(["fine", line])


names = st.sampled_from(["a", "b", "ab"])
patterns = st.lists(
    st.tuples(
        st.sampled_from(["", "!"]), st.lists(st.sampled_from(["a", "b", "*", "**", "a*"]), min_size=1, max_size=3)
    ),
    max_size=4,
)


@given(patterns, st.lists(names, min_size=2, max_size=4))
def test_a_pruned_directory_has_nothing_to_send(rules: list[tuple[str, list[str]]], path: list[str]) -> None:
    ignore = Ignore([mark + "/".join(parts) for mark, parts in rules])
    for depth in range(1, len(path)):
        if ignore.prunes("/".join(path[:depth])):
            assert ignore.excludes("/".join(path))


def test_packing_a_context_is_reproducible(tmp_path: Path) -> None:
    from knarr.cri_runtime.build.context.packing import tar_directory

    (tmp_path / "d").mkdir()
    (tmp_path / "d/f").write_text("x" * 1000)
    (tmp_path / "l").symlink_to("d/f")
    first = b"".join(tar_directory(tmp_path, Ignore()))
    assert first == b"".join(tar_directory(tmp_path, Ignore()))
    assert len(first) % 512 == 0
