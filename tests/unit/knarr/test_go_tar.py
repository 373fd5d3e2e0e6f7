"""knarr reads archives as Go's archive/tar does. With KNARR_RECORD=1, the long test records Go's answers."""

import base64
import json
import os
import random
import textwrap
import zlib
from pathlib import Path

import pytest

from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import BadArchive, Entry
from knarr.trees.tar_reader import read_tar
from tests.support.go import GO, ask_go, fingerprint
from tests.unit.knarr.tar_questions import generate, written_by_programs

JUDGE = Path(__file__).parent / "judges/tar.go"
ANSWERS = JUDGE.with_suffix(".txt")
SAMPLES = JUDGE.with_suffix(".json")
"""Maps each program's command to the fingerprint of Go's answer and the compressed archive."""
RECORDED = 600


def row(entry: Entry) -> list[object]:
    content = b"".join(entry.content)
    assert len(content) == entry.size
    name, link = (text.encode(errors="surrogateescape").hex() for text in (entry.name, entry.linkname))
    xattrs = {key: value.hex() for key, value in entry.xattrs.items()}
    numbers = entry.type[0], entry.mode, entry.uid, entry.gid, entry.mtime_ns
    return [name, *numbers, link, *entry.device, xattrs, len(content), zlib.crc32(content)]


def read(archive: bytes) -> object:
    chunks = (archive[at : at + 1000] for at in range(0, len(archive), 1000))
    try:
        return [row(entry) for entry in read_tar(ChunkReader(chunks))]
    except BadArchive:
        return None


def generated(count: int) -> list[bytes]:
    rng = random.Random(1)
    return [generate(rng) for _ in range(count)]


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def test_the_archives_of_real_programs_are_read_as_go_has_read_them() -> None:
    for command, (answer, archive) in json.loads(SAMPLES.read_text()).items():
        assert fingerprint(read(zlib.decompress(base64.b64decode(archive)))) == answer, command


def test_generated_archives_are_read_as_go_has_read_them() -> None:
    assert [fingerprint(read(archive)) for archive in generated(RECORDED)] == ANSWERS.read_text().split()


@pytest.mark.long
@pytest.mark.needs(GO, "bsdtar", "busybox", "git")
def test_the_archives_of_real_programs_are_read_as_go_reads_them(tmp_path: Path) -> None:
    archives = written_by_programs(tmp_path)
    formats = ("ustar", "pax", "gnu")
    for form, archive in zip(formats, ask_go(JUDGE, [{"Format": form} for form in formats]), strict=True):
        archives[f"archive/tar {form}"] = base64.b64decode(archive)
    answers = dict(zip(archives, ask_go(JUDGE, [{"Archive": encode(data)} for data in archives.values()]), strict=True))
    assert all(answers.values())
    if os.environ.get("KNARR_RECORD"):
        samples = {key: [fingerprint(answers[key]), encode(zlib.compress(data, 9))] for key, data in archives.items()}
        SAMPLES.write_text(json.dumps(samples, indent=0) + "\n")
    assert {command: read(archive) for command, archive in archives.items()} == answers


@pytest.mark.long
@pytest.mark.needs(GO)
def test_generated_archives_are_read_as_go_reads_them() -> None:
    archives = generated(20_000)
    answers = ask_go(JUDGE, [{"Archive": encode(archive)} for archive in archives])
    if os.environ.get("KNARR_RECORD"):
        ANSWERS.write_text(textwrap.fill(" ".join(map(fingerprint, answers[:RECORDED])), 120) + "\n")
    assert [number for number, archive in enumerate(archives) if read(archive) != answers[number]] == []
