"""A new volume gets either all of the image's files or none, even if the copy fails or its process is killed."""

import errno
import itertools
import os
from unittest.mock import AsyncMock

import pytest
from support.recording_engine import serve_node

from knarr.cri_runtime.pod import isolation, rootfs
from knarr.linux.paths import Held
from knarr.trees.unpack import Unpacker

FILES = {"a": "a", "b": "b", "sub/c": "sub/c"}


class Killed(BaseException):
    """Interrupts the copy without running its error handlers."""


@pytest.fixture
async def node(tmp_path, monkeypatch):
    image = tmp_path / "image"
    (image / "data/sub").mkdir(parents=True)
    for name, text in FILES.items():
        (image / "data" / name).write_text(text)
    monkeypatch.setattr(isolation, "mount_root", lambda *_: Held(os.open(image, os.O_RDONLY)))
    async with serve_node(tmp_path) as node:
        node.engine.runtime.layout = AsyncMock()
        node.add("web", named=["data"])
        yield node


def contents(volume):
    return {str(path.relative_to(volume)): path.read_text() for path in volume.rglob("*") if path.is_file()}


def fill_until(volume, step, error):
    """Fill a volume, and raise ``error`` instead of creating or renaming a file for the ``step``-th time."""
    steps = itertools.count()

    def interrupting(function):
        def call(*args, **kwargs):
            if next(steps) == step:
                raise error
            return function(*args, **kwargs)

        return call

    with pytest.MonkeyPatch.context() as patch, pytest.raises(type(error)):
        patch.setattr(Unpacker, "_create", interrupting(Unpacker._create))
        patch.setattr(os, "rename", interrupting(os.rename))
        rootfs.fill_volumes(None, [("/data", str(volume))])


@pytest.mark.parametrize("step", range(8))
async def test_the_next_container_gets_all_files_after_a_kill(node, step):
    volume = node.engine.volumes.get("data").data
    fill_until(volume, step, Killed())
    await node.engine.containers._attempts._fill_volumes(node.add("api", named=["data"]))
    assert (contents(volume), sorted(path.name for path in volume.iterdir())) == (FILES, ["a", "b", "sub"])


@pytest.mark.parametrize(("step", "copied"), [(2, {}), (5, FILES)])
async def test_recovery_undoes_or_completes_a_copy_and_keeps_what_a_container_wrote(node, step, copied):
    volume = node.engine.volumes.get("data").data
    fill_until(volume, step, Killed())
    (volume / "b").write_text("the user's")
    await node.engine.volumes.recover()
    assert contents(volume) == copied | {"b": "the user's"}


async def test_a_full_disk_leaves_the_volume_empty(node):
    volume = node.engine.volumes.get("data").data
    fill_until(volume, 2, OSError(errno.ENOSPC, "No space left on device"))
    assert not any(volume.iterdir())


async def test_recovery_does_not_follow_a_link_out_of_the_volume(node, tmp_path):
    volume = node.engine.volumes.get("data").data
    for name in (rootfs.PARTIAL_COPY, rootfs.COMPLETE_COPY):
        (volume / name).symlink_to(tmp_path / "image/data")
    await node.engine.volumes.recover()
    assert contents(tmp_path / "image/data") == FILES
