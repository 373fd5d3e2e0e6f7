"""Our tar header encoder writes the same bytes as tarfile."""

import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cri_runtime.images.layers.header_encoder import _maybe_plain, header_bytes

NAMES = st.one_of(
    st.text("ab/.é\udc80", min_size=1, max_size=12),
    st.sampled_from(["a" * 99, "a" * 100, "a" * 101, "d/" * 80 + "f"]),
)
NUMBERS = st.one_of(st.integers(0, 0o7777), st.sampled_from([-1, 0o7777777, 0o10000000, 0o77777777777, 0o100000000000]))


@given(
    NAMES,
    NAMES,
    st.sampled_from([tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.CHRTYPE]),
    st.tuples(st.integers(0, 0o7777), NUMBERS, NUMBERS, NUMBERS),
    st.one_of(NUMBERS, st.just(1.5)),
    st.sampled_from([{}, {"SCHILY.xattr.user.a": "b"}]),
)
def test_headers_match_tarfile(
    name: str,
    link: str,
    kind: bytes,
    numbers: tuple[int, int, int, int],
    mtime: float,
    extended: dict[str, str],
) -> None:
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname, entry.mtime = kind, link, mtime
    entry.mode, entry.uid, entry.gid, entry.size = numbers
    entry.pax_headers = extended
    assert header_bytes(entry) == entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


@pytest.mark.parametrize("kind", [tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE])
def test_an_ordinary_header_does_not_fall_back_to_tarfile(kind: bytes) -> None:
    entry = tarfile.TarInfo("~" * 99)
    entry.type, entry.linkname, entry.size, entry.mtime = kind, "~" * 100, 0o77777777777, 0o77777777777
    entry.mode, entry.uid, entry.gid = 0o7777, 0o7777777, 0o7777777
    assert _maybe_plain(entry) == entry.tobuf(tarfile.PAX_FORMAT)
