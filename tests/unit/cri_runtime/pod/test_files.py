"""Small files on a disk that fills up."""

import resource
from collections.abc import Iterator
from pathlib import Path

import pytest

from cri_runtime.pod import files

LIMIT_BYTES = 1000


@pytest.fixture
def little_room() -> Iterator[None]:
    """Limit the file size. As on a full disk, the kernel accepts part of a write and refuses only the next one."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (LIMIT_BYTES, hard))
    yield
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_a_short_write_is_an_error(tmp_path: Path, little_room: None) -> None:
    files.write(tmp_path / "fits", "x" * LIMIT_BYTES)
    with pytest.raises(OSError, match="File too large"):
        files.write(tmp_path / "does not", "x" * (LIMIT_BYTES + 1))
