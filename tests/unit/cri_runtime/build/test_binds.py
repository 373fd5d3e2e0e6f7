"""The mounts of RUN, on the real kernel."""

import os
from pathlib import Path

import pytest

from knarr.cri_runtime.build.binds import MOUNTS, make_binds, unmount_below
from knarr.cri_runtime.build.mounts import MountSource

pytestmark = pytest.mark.root


def test_written_files_are_stored_on_disk_but_secrets_are_not(tmp_path: Path) -> None:
    layer, home, state = (tmp_path / name for name in ("layer", "home", "state"))
    for directory in (layer, home, state):
        directory.mkdir()
    try:
        sources = [
            MountSource("/src", layers=(layer,)),
            MountSource("/key", content=b"k"),
            MountSource("/tool", content=b"k", mode=0o700),
        ]
        context, secret, program = make_binds(sources, home, state)
        Path(context["source"], "written").write_text("much")
        assert [path.name for path in home.rglob("written")] == ["written"]
        assert Path(secret["source"]).is_relative_to(state)
        assert Path(program["source"]).is_relative_to(state)
        assert not os.statvfs(program["source"]).f_flag & os.ST_NOEXEC
    finally:
        unmount_below(state)
    assert not list((state / MOUNTS).rglob("written"))
