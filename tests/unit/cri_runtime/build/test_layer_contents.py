"""What the blob of a new layer contains, as tarfile reads it. Commands run on a real overlay mount."""

import asyncio
import errno
import io
import json
import os
import struct
import subprocess
import tarfile
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.abilities import require_containers

from knarr.cri_runtime.build import actions
from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.execute import Builder
from knarr.cri_runtime.build.request import BuildRequest
from knarr.cri_runtime.build.runner import RunResult
from knarr.cri_runtime.id_emulation.image_owners import record_owners
from knarr.cri_runtime.images.content.blobs import BlobWriter
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.linux import layer_formats
from knarr.linux.privileges import PRIVILEGES

pytestmark = [pytest.mark.slow, pytest.mark.root]

BASE = {
    "home/": (0o755, 0, 0),
    "home/app/": (0o750, 1000, 1000),
    "home/app/log/": (0o755, 1000, 1000),
    "home/app/log/old": (0o644, 1000, 1000),
    "home/app/own": (0o644, 1000, 1000),
    "home/app/shared": (0o666, 0, 0),
    "home/app/tool": (0o4755, 33, 33),
    "srv/": (0o2777, 0, 50),
    "tmp/": (0o1777, 0, 0),
}
NOTE = {"SCHILY.xattr.user.note": "kept"}
FROM_BASE = "FROM scratch AS base\nADD base.tar /\n"


class HostRunner:
    """Runs the host's programs in the directory where the layers are mounted. New files get no records."""

    def __init__(self, directory):
        self._directory = directory
        self.prepare = lambda upper: None

    @asynccontextmanager
    async def run(self, command, lower, *_):
        record_owners(lower)
        with tempfile.TemporaryDirectory(dir=self._directory) as home:
            options = f"lowerdir={':'.join(map(str, lower))},upperdir=upper,workdir=work,redirect_dir=off,metacopy=off"
            script = f'mkdir upper work root; mount -t overlay -o {options},volatile overlay root; cd root;sh -ec "$0"'
            await asyncio.to_thread(
                subprocess.run, ["unshare", "--mount", "sh", "-ec", script, command.argv[-1]], cwd=home, check=True
            )
            self.prepare(Path(home, "upper"))
            yield RunResult(0, Path(home, "upper"))


@pytest.fixture(scope="module", autouse=True)
def overlay_mounts():
    require_containers()


@pytest.fixture(autouse=True)
def runner(builder, tmp_path):
    builder.runner = HostRunner(tmp_path)
    return builder.runner


def context():
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for number, (name, attributes) in enumerate(BASE.items()):
            info = tarfile.TarInfo(name)
            info.mode, info.uid, info.gid = attributes
            if name.endswith("/"):
                info.type = tarfile.DIRTYPE
                info.pax_headers = NOTE
            else:
                info.size = number
            tar.addfile(info, io.BytesIO(b"x" * info.size))
    return {"base.tar": buffer.getvalue(), "file": "text"}


def top_layer(store, image):
    with tarfile.open(store.blobs.path(image.layers[-1].descriptor.digest)) as tar:
        return {entry.name: (entry.mode, entry.uid, entry.gid, entry.pax_headers) for entry in tar}


def keep_one_id(monkeypatch):
    for name, value in {"uids": 1, "gids": 1, "is_confined": True, "has_one_id": True}.items():
        monkeypatch.setattr(PRIVILEGES, name, value)
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.RecordedOwners())


def warnings(result):
    return [text for _, status, text in result.steps if status == "warning"]


@pytest.mark.parametrize("step", ["COPY file", "COPY --from=base srv", "ADD base.tar", "WORKDIR"])
async def test_a_layer_lists_the_parents_of_its_entries(build, store, step):
    layer = top_layer(store, (await build(f"{FROM_BASE}FROM base\n{step} /home/app/new/", context())).image)
    assert [layer["home"], layer["home/app"]] == [(*BASE["home/"], NOTE), (*BASE["home/app/"], NOTE)]


@pytest.mark.parametrize(
    ("command", "path"),
    [("cp -a home aside; rm -r home aside/app/log/old; mv aside home", "home/app/log"), ("touch -d @5 srv", "srv")],
)
async def test_a_directory_can_be_a_change_although_its_mode_and_owner_are_the_same(build, store, command, path):
    image = (await build(f"{FROM_BASE}RUN {command}", context())).image
    assert len(image.layers) == 2 and path in top_layer(store, image)


@pytest.mark.parametrize(
    "steps",
    [
        "",
        "COPY --chown=7:8 file /new/a\nCOPY file /new/b",
        "COPY file /srv/new/",
        "FROM scratch\nCOPY --from=base /home /copy",
        "RUN cd home/app; echo >>own; touch tool new",
        "RUN cd home/app; mv own moved; mv tool shared",
        "RUN cp -a tmp copy; rm -r home/app",
        "RUN find . -type f -perm /6000 -exec chmod a-s {} +",
        "RUN ln home/app/own first",
        "RUN rm -r home/app/log; mkdir home/app/log; touch home/app/log/old",
    ],
)
async def test_a_single_id_gives_the_layer_that_root_gets(build, store, runner, tmp_path, monkeypatch, steps):
    expected = top_layer(store, (await build(FROM_BASE + steps, context())).image)
    keep_one_id(monkeypatch)
    builder = Builder(rootless := ImageStore(tmp_path / "rootless"), None)
    builder.runner = runner
    image = await builder.build(BuildRequest((FROM_BASE + steps).encode(), tmp_path / "context0.tar"))
    assert top_layer(rootless, image) == expected
    on_disk = [path.lstat() for path in (rootless.root / "snapshots").rglob("*")]
    assert not any(st.st_uid for st in on_disk)


async def test_the_owners_of_a_layer_that_an_older_release_unpacked_are_recovered(build, store, monkeypatch):
    keep_one_id(monkeypatch)
    await build(FROM_BASE, context(), tags=["old:1"])
    (record,) = (store.root / "snapshots").glob("*.json")
    fields = json.loads(record.read_text())
    del fields["records_owners"]
    record.write_text(json.dumps(fields))
    record.with_suffix(".owners").unlink()
    upgraded = ImageStore(store.root)
    image = await Builder(upgraded, None).build(BuildRequest(b"FROM old:1\nWORKDIR /home/app/new", None))
    assert top_layer(upgraded, image)["home/app"] == (*BASE["home/app/"], NOTE)
    ImageStore(store.root).snapshots.sweep(set())
    assert not any((store.root / "snapshots").iterdir())


@pytest.mark.parametrize("step", ["RUN touch home/app/.wh.own", "COPY file /home/app/.wh.own"])
async def test_a_name_like_a_whiteout_deletes_nothing(build, step):
    result = await build(FROM_BASE + step, context())
    assert "home/app/own" in await result.files()
    assert any('"/home/app/.wh.own" is left out' in text for text in warnings(result))


async def test_a_lost_acl_is_reported(build, runner):
    rules = [(1, 7, -1), (2, 7, 33), (4, 5, -1), (16, 7, -1), (32, 5, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *rule) for rule in rules)
    runner.prepare = lambda upper: os.setxattr(upper / "new", "system.posix_acl_access", acl)
    assert any("ACL" in text for text in warnings(await build(f"{FROM_BASE}RUN mkdir new", context())))


@pytest.mark.parametrize("step", ["RUN head -c 9000000 /dev/zero >large", "COPY large /"])
async def test_a_failed_step_keeps_no_removed_file_open(build, monkeypatch, tmp_path, step):
    def fail(self, data):
        raise OSError(errno.ENOSPC, "No space left on device")

    await build(FROM_BASE, context())
    monkeypatch.setattr(BlobWriter, "write", fail)
    with pytest.raises(StepFailed) as failure:  # its traceback keeps the step's objects alive
        await build(FROM_BASE + step, context() | {"large": bytes(9_000_000)})
    assert "No space left" in str(failure.value)
    assert not [path for fd in Path("/proc/self/fd").iterdir() if (path := fd.resolve()).is_relative_to(tmp_path)]


async def test_a_single_id_reuses_no_command_that_was_cached_without_records(build, monkeypatch):
    dockerfile = f"{FROM_BASE}RUN cat /proc/sys/kernel/random/uuid >stamp"
    keep_one_id(monkeypatch)
    with monkeypatch.context() as older:
        older.setattr(actions, "_RECORDED_OWNERS", {})
        old = (await build(dockerfile, context())).image
    new, repeated = [(await build(dockerfile, context())).image for _ in range(2)]
    assert old.id != new.id == repeated.id
