"""Copies of layers with IDs shifted for a pod's user namespace."""

import os
import stat
from pathlib import Path

import pytest

from knarr.cri_runtime.pod.id_shifting import copy_with_shifted_ids


@pytest.mark.root
def test_a_copy_has_shifted_owners_and_keeps_modes_links_and_whiteouts(tmp_path: Path) -> None:
    layer = tmp_path / "layer"
    (layer / "opaque").mkdir(parents=True)
    os.setxattr(layer / "opaque", "user.overlay.opaque", b"y")
    (layer / "program").write_text("text")
    os.chown(layer / "program", 7, 8)
    (layer / "program").chmod(0o4755)
    os.link(layer / "program", layer / "opaque/same")
    (layer / "link").symlink_to("/etc")
    os.mknod(layer / "whiteout", stat.S_IFCHR, 0)

    (copy,) = copy_with_shifted_ids([layer], tmp_path / "copies", {"uid": 1000, "uids": 100, "gid": 2000, "gids": 100})

    program = (copy / "program").stat()
    assert (program.st_uid, program.st_gid, stat.S_IMODE(program.st_mode)) == (1007, 2008, 0o4755)
    assert (copy / "opaque/same").samefile(copy / "program") and (copy / "program").read_text() == "text"
    assert os.getxattr(copy / "opaque", "user.overlay.opaque") == b"y"
    assert (copy / "link").readlink() == Path("/etc") and (copy / "link").lstat().st_uid == 1000
    assert (copy / "whiteout").is_char_device() and (layer / "program").stat().st_uid == 7
