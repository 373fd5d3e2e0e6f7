"""A kept context that has received only ctl's changes equals one that has received the whole directory."""

import io
import os
import random
import shutil
import subprocess
import tarfile
from contextlib import closing, suppress
from pathlib import Path

import pytest

from knarr.cri_runtime.build.context import packing
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context_cache import ContextCache
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.service.kept_directory import receive_changes
from knarr.ctl.client.images.client import pb
from knarr.ctl.projects.build import changes, upload
from knarr.protos.knarr.images_pb2 import BuildRequest

pytestmark = pytest.mark.root

NAMES = ("a", "a-b", "b", "line\nbreak\t", "\udcff", "😀")


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    return tmp_path / "project"


@pytest.fixture
def kept(tmp_path):
    with closing(ContextCache(tmp_path / "contexts").acquire("key")) as context:
        yield context


@pytest.fixture
def trusted(monkeypatch):
    """Let every file count as old, on a file system with true change times."""
    monkeypatch.setattr(changes, "SETTLED_NS", -(10**12))
    monkeypatch.setattr(changes, "_has_change_times", lambda file: True)


async def arriving(requests):
    for request in requests:
        yield BuildRequest.FromString(request.SerializeToString())


async def send(project, kept, rules=()):
    """Update the kept context, and return the names that were sent."""
    listing = kept.listing()
    requests = upload._change_requests(upload.Directory(project, Ignore(rules)), io.BytesIO(listing or b""))
    spool = io.BytesIO()
    kept.update(await receive_changes(arriving(requests), spool, listing is not None))
    with tarfile.open(fileobj=io.BytesIO(spool.getvalue())) as archive:
        return archive.getnames()


def paths_in(root):
    return sorted(Path(top, name) for top, directories, files in os.walk(root) for name in directories + files)


def snapshot(root):
    def describe(path):
        st = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and (path.read_bytes(), st.st_nlink)
        return st.st_mode, st.st_mtime_ns, content, sorted(os.listxattr(path, follow_symlinks=False))

    return {path.relative_to(root): describe(path) for path in paths_in(root)}


def unpack_whole(project, rules, target):
    target.mkdir()
    archive = b"".join(packing.tar_directory(project, Ignore(rules)))
    subprocess.run(["tar", "x", "--xattrs", "-C", target], input=archive, check=True)
    return target


def overwrite(path, content):
    before = path.stat()
    path.write_bytes(content)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def await_next_tick(marker):
    marker.touch()
    first = marker.stat().st_ctime_ns
    while marker.stat().st_ctime_ns == first:
        marker.touch()


def edit(project, rng):
    paths = paths_in(project) or [project / "a"]
    place = rng.choice([project, *filter(Path.is_dir, paths)]) / rng.choice(NAMES)
    path = rng.choice(paths)
    edits = [
        place.mkdir,
        lambda: place.write_bytes(rng.randbytes(4)),
        lambda: place.symlink_to("missing/target"),
        lambda: path.is_file() and place.hardlink_to(path),
        lambda: overwrite(path, rng.randbytes(4)),
        lambda: path.rename(place),
        lambda: path.chmod(rng.choice([0o700, 0o755])),
        lambda: os.utime(path, (0, rng.randrange(10**9))),
        lambda: os.removexattr(path, "user.a") if os.listxattr(path) else os.setxattr(path, "user.a", b"1"),
        lambda: shutil.rmtree(path) if path.is_dir() else path.unlink(),
    ]
    with suppress(OSError):
        rng.choice(edits)()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_random_edits_arrive(project, kept, tmp_path, request, seed):
    if seed % 2:
        request.getfixturevalue("trusted")
    rng = random.Random(seed)
    for step in range(30):
        for _ in range(8):
            edit(project, rng)
        rules = rng.choice([[], [], [], ["**/b"], ["a", "!a/*/b", "!a/a"]])
        await send(project, kept, rules)
        assert snapshot(kept.files) == snapshot(unpack_whole(project, rules, tmp_path / str(step)))
        assert await send(project, kept, rules) == []
        await_next_tick(tmp_path / "tick")


async def test_only_an_edited_file_is_read_and_sent(project, kept, trusted, tmp_path, monkeypatch):
    for name in "ab":
        (project / name).write_text("old")
    assert await send(project, kept) == ["a", "b"]
    version = kept.version_of(("b",))
    await_next_tick(tmp_path / "tick")
    overwrite(project / "a", b"new")
    monkeypatch.delattr(changes, "_Digest")
    assert await send(project, kept) == ["a"]
    assert kept.version_of(("a",)) != kept.version_of(("b",)) == version


@pytest.mark.parametrize("cause", ["the same tick", "the file system"])
async def test_an_edit_that_keeps_the_whole_status_arrives(project, kept, trusted, monkeypatch, cause):
    (project / "a").write_text("old")
    status = (project / "a").stat()
    walk = packing.walk
    monkeypatch.setattr(packing, "walk", lambda tree, **_: ((rel, status, fd) for rel, _, fd in walk(tree)))
    if cause == "the file system":
        monkeypatch.setattr(changes, "_has_change_times", lambda file: False)
    with monkeypatch.context() as first_build:
        if cause == "the same tick":
            first_build.setattr(changes, "SETTLED_NS", 10**12)
        await send(project, kept)
    (project / "a").write_text("new")
    assert (await send(project, kept), (kept.files / "a").read_text()) == (["a"], "new")


async def test_changes_that_are_cut_off_are_refused(project):
    *requests, _ = upload._change_requests(upload.Directory(project, Ignore()), io.BytesIO())
    with pytest.raises(ImageInputError, match="has stopped sending"):
        await receive_changes(arriving(requests), io.BytesIO(), True)


async def test_a_removal_does_not_follow_a_link_out_of_the_context(project, kept):
    (project / "a").touch()
    (project / "link").symlink_to(project)
    await send(project, kept)
    requests = [pb.BuildRequest(removed=b"link/a\0"), pb.BuildRequest(context_bytes=0)]
    kept.update(await receive_changes(arriving(requests), io.BytesIO(), True))
    assert (project / "a").exists()
