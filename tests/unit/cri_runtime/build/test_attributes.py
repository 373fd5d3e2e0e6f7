"""The owner, mode and mtime of the files that a build adds: every cell of the table, checked in real builds."""

import io
import tarfile
import time
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.build.attributes import TABLE, Attributes, CopyFlags, EntryRole, Existing, attributes
from knarr.cri_runtime.build.execute import Builder, BuildRequest
from knarr.cri_runtime.images.storage.store import ImageStore

SOURCE, ARCHIVE, EXISTING, EPOCH = 1_000_000_000, 1_200_000_000, 900_000_000, 1_100_000_000
NOW = -1
Entry = tuple[str, int, int, int]
"""Name, mode, owner and time; a name that ends in / is a directory."""


def tar(*entries: Entry, files: dict[str, bytes] | None = None) -> bytes:
    """Return a tar archive in which each GID is the UID plus one."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as out:
        for name, mode, uid, mtime in entries:
            info = tarfile.TarInfo(name.rstrip("/"))
            info.type = tarfile.DIRTYPE if name.endswith("/") else tarfile.REGTYPE
            info.mode = mode
            info.uid = uid
            info.gid = uid + 1
            info.mtime = mtime
            data = (files or {}).get(name, b"")
            info.size = len(data)
            out.addfile(info, io.BytesIO(data))
    return buffer.getvalue()


ADDED = tar(("sub/", 0o770, 11, ARCHIVE), ("sub/f", 0o604, 11, ARCHIVE), ("lone/f", 0o644, 11, ARCHIVE))
IMAGE = tar(
    ("there/", 0o750, 7, EXISTING),
    ("there/sub/", 0o751, 7, EXISTING),
    ("there/d/", 0o751, 7, EXISTING),
    ("src/", 0o700, 11, SOURCE),
    ("src/sub/", 0o711, 11, SOURCE),
    ("src/f", 0o640, 11, SOURCE),
)
CONTEXT = tar(
    ("d/", 0o700, 99, SOURCE),
    ("d/f", 0o640, 99, SOURCE),
    ("d/sub/", 0o711, 99, SOURCE),
    ("d/sub/f", 0o600, 99, SOURCE),
    ("x.tar", 0o600, 99, SOURCE),
    ("image.tar", 0o600, 99, SOURCE),
    files={"x.tar": ADDED, "image.tar": IMAGE},
)
BASE = "FROM scratch AS base\nADD image.tar /\nFROM base\n"
UNCHANGED = (0o750, 7, 8, EXISTING)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instruction", "expected"),
    [
        # COPY of a directory: to a new path, below a new directory, to an existing directory
        (
            "COPY d /new",
            {"new": (0o755, 0, 0, SOURCE), "new/sub": (0o711, 0, 0, SOURCE), "new/f": (0o640, 0, 0, SOURCE)},
        ),
        ("COPY d /a/b", {"a": (0o755, 0, 0, NOW), "a/b": (0o755, 0, 0, SOURCE)}),
        ("COPY d /there", {"there": UNCHANGED, "there/sub": (0o711, 0, 0, SOURCE)}),
        ("ADD d /there/", {"there": UNCHANGED, "there/sub": (0o711, 0, 0, SOURCE)}),
        (
            "COPY --chown=5:6 d /a/b",
            {"a": (0o755, 5, 6, NOW), "a/b": (0o755, 5, 6, SOURCE), "a/b/sub": (0o711, 5, 6, SOURCE)},
        ),
        (
            "COPY --chown=5:6 d /there",
            {"there": UNCHANGED, "there/sub": (0o711, 5, 6, SOURCE), "there/f": (0o640, 5, 6, SOURCE)},
        ),
        (
            "COPY --chmod=2770 d /a/b",
            {"a": (0o750, 0, 0, NOW), "a/b": (0o750, 0, 0, SOURCE), "a/b/f": (0o2770, 0, 0, SOURCE)},
        ),
        (
            "COPY --chmod=go=r d /a/b",
            {"a": (0o755, 0, 0, NOW), "a/b": (0o755, 0, 0, SOURCE), "a/b/sub": (0o744, 0, 0, SOURCE)},
        ),
        ("COPY --chmod=770 d /there", {"there": UNCHANGED, "there/sub": (0o770, 0, 0, SOURCE)}),
        # ... from an image or stage
        (
            "COPY --from=base src /a",
            {"a": (0o755, 0, 0, SOURCE), "a/sub": (0o711, 11, 12, SOURCE), "a/f": (0o640, 11, 12, SOURCE)},
        ),
        ("COPY --from=base src /there", {"there": UNCHANGED, "there/sub": (0o711, 11, 12, SOURCE)}),
        ("COPY --from=base --chown=5 src /there", {"there/sub": (0o711, 5, 5, SOURCE)}),
        # ... of a file
        ("COPY d/f /a/b/f", {"a": (0o755, 0, 0, NOW), "a/b": (0o755, 0, 0, NOW), "a/b/f": (0o640, 0, 0, SOURCE)}),
        ("COPY d/f /there/", {"there": UNCHANGED, "there/f": (0o640, 0, 0, SOURCE)}),
        ("COPY --chown=5:6 --chmod=604 d/f /a/f", {"a": (0o604, 5, 6, NOW), "a/f": (0o604, 5, 6, SOURCE)}),
        # ... with its parent directories
        (
            "COPY --parents d/sub/f /p/",
            {"p": (0o755, 0, 0, NOW), "p/d": (0o700, 0, 0, SOURCE), "p/d/sub": (0o711, 0, 0, SOURCE)},
        ),
        ("COPY --parents --chown=5:6 --chmod=770 d/f /p/", {"p": (0o750, 5, 6, NOW), "p/d": (0o770, 5, 6, SOURCE)}),
        (
            "COPY --parents --chown=5:6 --chmod=770 d/f /there/",
            {"there": UNCHANGED, "there/d": (0o700, 7, 8, EXISTING)},
        ),
        ("COPY --parents d/sub /there/", {"there/d": (0o700, 7, 8, EXISTING), "there/d/sub": (0o711, 0, 0, SOURCE)}),
        # ... independently of the image's content
        (
            "COPY --link d/f /there/f",
            {"there": (0o755, 0, 0, NOW), "there/f": (0o640, 0, 0, SOURCE), "there/d": (0o751, 7, 8, EXISTING)},
        ),
        ("COPY --link --chown=5:6 d /there", {"there": (0o755, 5, 6, SOURCE), "there/sub": (0o711, 5, 6, SOURCE)}),
        ("ADD --link --chmod=600 d/f /there/f", {"there": UNCHANGED, "there/f": (0o600, 0, 0, SOURCE)}),
        # ADD of an archive
        ("ADD x.tar /a/b", {"a": (0o755, 0, 0, NOW), "a/b": (0o755, 0, 0, NOW), "a/b/sub": (0o770, 11, 12, ARCHIVE)}),
        (
            "ADD x.tar /a",
            {"a/sub/f": (0o604, 11, 12, ARCHIVE), "a/lone": (0o755, 0, 0, NOW), "a/lone/f": (0o644, 11, 12, ARCHIVE)},
        ),
        ("ADD x.tar /there", {"there": UNCHANGED, "there/sub": (0o770, 11, 12, ARCHIVE)}),
        (
            "ADD --chown=5:6 --chmod=700 x.tar /a",
            {"a": (0o755, 5, 6, NOW), "a/sub": (0o770, 5, 6, ARCHIVE), "a/lone": (0o755, 0, 0, NOW)},
        ),
        ("ADD --link x.tar /there", {"there": (0o755, 0, 0, NOW), "there/sub": (0o770, 11, 12, ARCHIVE)}),
        # here-documents
        ("COPY <<E /a/e\nE", {"a": (0o755, 0, 0, NOW), "a/e": (0o644, 0, 0, NOW)}),
        ("COPY --chown=5:6 --chmod=700 <<E /there/\nE", {"there": UNCHANGED, "there/E": (0o700, 5, 6, NOW)}),
        # WORKDIR
        ("WORKDIR /w/x", {"w": (0o755, 0, 0, NOW), "w/x": (0o755, 0, 0, NOW)}),
        ("USER 5:6\nWORKDIR /there/x", {"there": UNCHANGED, "there/x": (0o755, 5, 6, NOW)}),
        ("USER 5:6\nWORKDIR /there", {"there": UNCHANGED}),
    ],
)
@pytest.mark.parametrize("epoch", [None, EPOCH])
@pytest.mark.root(privileged=False)
async def test_copied_files_get_the_expected_mode_owner_and_time(
    builder: Builder, store: ImageStore, tmp_path: Path, instruction: str, expected: dict[str, Any], epoch: int | None
) -> None:
    (tmp_path / "context.tar").write_bytes(CONTEXT)
    arguments = {} if epoch is None else {"SOURCE_DATE_EPOCH": str(epoch)}
    began = int(time.time())
    image = await builder.build(
        BuildRequest((BASE + instruction).encode(), tmp_path / "context.tar", build_args=arguments)
    )
    layers = await store.lower_dirs(image.id)
    for path, (*rest, mtime) in expected.items():
        st = next((layer / path).stat() for layer in layers if (layer / path).exists())
        assert [st.st_mode & 0o7777, st.st_uid, st.st_gid] == rest, path
        if epoch is not None:
            assert st.st_mtime == (epoch if mtime == NOW else min(mtime, epoch)), path
        else:
            assert began <= st.st_mtime <= time.time() if mtime == NOW else st.st_mtime == mtime, path


def test_the_table_has_a_rule_for_every_role() -> None:
    assert {*TABLE} == {*EntryRole}


@pytest.mark.parametrize("part", EntryRole)
def test_the_attributes_of_an_existing_directory_follow_the_table(part: EntryRole) -> None:
    flags = CopyFlags((5, 6), "0700", 9)
    source = Attributes(1, 2, 0o711, 3)
    existing = Attributes(7, 8, 0o750, 4)
    new = attributes(part, flags, source, None, is_dir=True)
    expected = {Existing.UNCHANGED: existing, Existing.TAKES_MODE: Attributes(7, 8, 0o711, 4), Existing.TAKES_ALL: new}
    assert attributes(part, flags, source, existing, is_dir=True) == expected[TABLE[part].existing]
