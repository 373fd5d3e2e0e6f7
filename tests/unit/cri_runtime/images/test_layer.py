"""Compressed streams in, reproducible streams out."""

import gzip
import io
from compression import zstd
from pathlib import Path

import pytest

from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import LayerReader
from knarr.cri_runtime.images.layers.writer import LayerWriter
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.trees.entry import DIRECTORY, Entry
from knarr.trees.pack import pack

DATA = bytes(range(256)) * 5000


@pytest.mark.parametrize(
    "blob",
    [
        DATA,
        gzip.compress(DATA),
        gzip.compress(DATA[:1000]) + gzip.compress(DATA[1000:]),
        gzip.compress(DATA) + b"\0" * 512,
        zstd.compress(DATA),
        zstd.compress(DATA[:7]) + zstd.compress(DATA[7:]),
        b"\x50\x2a\x4d\x18\4\0\0\0note" + zstd.compress(DATA),
        b"\x5f\x2a\x4d\x18\0\0\0\0" + zstd.compress(DATA),
    ],
    ids=["plain", "gzip", "members", "padded", "zstd", "frames", "skippable", "last skippable"],
)
def test_a_layer_reads_the_same_however_it_is_compressed(blob: bytes) -> None:
    with LayerReader(io.BytesIO(blob)) as first, LayerReader(io.BytesIO(blob)) as second:
        assert (first.read(), second.diff_id()) == (DATA, Digest.of(DATA))


@pytest.mark.parametrize("cut", [10, 20, 200])
def test_a_truncated_stream_is_refused(cut: int) -> None:
    with pytest.raises(UnsafeLayer, match="is truncated"), LayerReader(io.BytesIO(gzip.compress(DATA)[:-cut])) as layer:
        layer.read()


def test_a_decompression_bomb_is_read_in_bounded_chunks() -> None:
    buffer = bytearray(8 << 20)
    with LayerReader(io.BytesIO(gzip.compress(bytes(64 << 20)))) as reader:
        assert 0 < reader.readinto(memoryview(buffer)) <= 1 << 20


def test_the_same_entries_give_the_same_layer(tmp_path: Path) -> None:
    def write(root: Path) -> tuple[Digest, Digest, bytes]:
        blobs = BlobStore(root)
        with LayerWriter(blobs) as writer:
            file = Entry("d/f", size=5, mtime_ns=77 * 10**9, content=[b"hello"])
            written = writer.commit(pack([Entry("d", DIRECTORY, 0o750, 1, 2), file]))
        with blobs.open(written.descriptor.digest) as blob, LayerReader(blob) as layer:
            return written.descriptor.digest, written.diff_id, layer.read()

    first, second = write(tmp_path / "a"), write(tmp_path / "b")
    assert first == second
    assert Digest.of(first[2]) == first[1]


def test_an_abandoned_layer_leaves_nothing(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    with LayerWriter(blobs) as writer:
        writer.write(bytes(2 << 20))
    assert not list((tmp_path / "ingest").iterdir())
    assert not list(blobs.digests())
