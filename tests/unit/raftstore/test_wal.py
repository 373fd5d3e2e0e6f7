"""The write-ahead log: recovery after a crash, and corruption that must not be mistaken for a crash."""

import errno
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest

from knarr.raftstore.errors import DiskFull, StorageError
from knarr.raftstore.raft.types import Entry, EntryKind, HardState
from knarr.raftstore.wal.fs import OSFS
from knarr.raftstore.wal.record import Kind, encode_batch, entry_payload, scan_segment
from knarr.raftstore.wal.wal import Identity, Recovered, Wal

IDENTITY = Identity(cluster_id=7, member_id=1)
DIRECTORY = Path("/wal")


def entries(first: int, count: int, term: int = 1, size: int = 20) -> list[Entry]:
    return [Entry(index, term, b"%d" % index * size) for index in range(first, first + count)]


@pytest.fixture
def open_wal(memory_fs: Any) -> Callable[..., Wal]:
    return lambda segment_bytes=4096: Wal(memory_fs, DIRECTORY, IDENTITY, segment_bytes)


def last_segment(fs: Any) -> Any:
    return fs.files[max(fs.files)]


def test_appended_entries_are_read_back(open_wal: Callable[..., Wal]) -> None:
    wal = open_wal()
    wal.append(HardState(1, 1, 0), entries(1, 3))
    wal.append(None, entries(4, 2))
    recovered = open_wal().recovered
    assert recovered.hard_state == HardState(1, 1, 0)
    assert recovered.entries == entries(1, 5)


def test_an_entry_replaces_the_one_at_its_index_and_all_later_ones(open_wal: Callable[..., Wal]) -> None:
    wal = open_wal()
    wal.append(None, entries(1, 5))
    wal.append(None, entries(3, 1, term=2))
    assert open_wal().recovered.entries == [*entries(1, 2), *entries(3, 1, term=2)]


def test_segments_follow_each_other_and_carry_the_hard_state_over(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    wal = open_wal(1024)
    wal.append(HardState(3, 1, 0), [])
    for index in range(1, 60):
        wal.append(None, entries(index, 1))
    assert len(memory_fs.files) > 3
    wal.trim(50)
    recovered = open_wal(1024).recovered
    assert recovered.hard_state == HardState(3, 1, 0)
    assert recovered.entries[-1].index == 59
    assert recovered.entries[0].index <= 51
    assert recovered.entries == entries(recovered.entries[0].index, 60 - recovered.entries[0].index)


def test_trimming_keeps_every_entry_above_the_index(open_wal: Callable[..., Wal]) -> None:
    wal = open_wal(512)
    for index in range(1, 40):
        wal.append(None, entries(index, 1))
        wal.trim(index - 1)
        assert index in [entry.index for entry in open_wal(512).recovered.entries]


def test_a_batch_larger_than_a_segment_is_kept_whole(open_wal: Callable[..., Wal]) -> None:
    open_wal(512).append(None, entries(1, 100))
    assert open_wal(512).recovered.entries == entries(1, 100)


@pytest.mark.parametrize("seed", range(100))
def test_power_loss_keeps_all_confirmed_batches_and_no_part_of_another(seed: int, memory_fs: Any) -> None:
    """This holds regardless of which entries the batches replace, and of what was trimmed."""
    rng = random.Random(seed)
    wal = Wal(memory_fs, DIRECTORY, IDENTITY, 512)
    confirmed = Recovered(HardState(), [])
    trimmed = 0
    for term in range(1, 30):
        batch = draw_batch(rng, term, confirmed)
        memory_fs.works = rng.choice([-1, -1, -1, 0, 1, 2])
        try:
            wal.append(*batch)
            confirmed = after(confirmed, *batch)
            memory_fs.works = -1
        except StorageError:
            memory_fs.lose_power(rng, sector_bytes=16)
            wal = Wal(memory_fs, DIRECTORY, IDENTITY, 512)
            if wal.recovered.hard_state.term == term:
                confirmed = after(confirmed, *batch)
        trimmed = rng.choice([trimmed, confirmed.hard_state.commit])
        wal.trim(trimmed)
        recovered = Wal(memory_fs, DIRECTORY, IDENTITY, 512).recovered
        assert recovered.hard_state == confirmed.hard_state
        assert above(recovered, trimmed) == above(confirmed, trimmed)


def draw_batch(rng: random.Random, term: int, before: Recovered) -> tuple[HardState, list[Entry], Any]:
    """A batch that a leader of ``term`` may have a follower write."""
    committed = before.hard_state.commit
    last = before.entries[-1].index if before.entries else committed
    log_start = committed + rng.randint(1, 9) if rng.random() < 0.1 else None
    first = rng.randint(committed, last) + 1 if log_start is None else log_start + 1
    batch = entries(first, rng.randint(0, 4), term, size=rng.choice([1, 30, 100]))
    reached = batch[-1].index if batch else first - 1
    return HardState(term, 0, rng.randint(log_start or committed, reached)), batch, log_start


def after(before: Recovered, hard_state: HardState, batch: list[Entry], log_start: int | None) -> Recovered:
    """The log after this batch is written."""
    retained = [entry for entry in before.entries if log_start is None and (not batch or entry.index < batch[0].index)]
    return Recovered(hard_state, retained + batch)


def above(log: Recovered, index: int) -> list[Entry]:
    return [entry for entry in log.entries if entry.index > index]


def test_a_crash_before_the_first_batch_of_a_segment_leaves_nothing_of_it(
    memory_fs: Any, open_wal: Callable[..., Wal]
) -> None:
    """Its hard state may mark entries as committed that were to be written with it."""
    wal = open_wal(512)
    wal.append(HardState(1, 0, 1), entries(1, 2, size=200))
    memory_fs.works = 2
    with pytest.raises(StorageError):
        wal.append(HardState(2, 0, 3), entries(3, 1))
    assert len(memory_fs.files) == 2
    memory_fs.lose_power()
    assert open_wal(512).recovered == (HardState(1, 0, 1), entries(1, 2, size=200))


def test_entries_whose_replacement_was_lost_are_not_trimmed(memory_fs: Any, open_wal: Callable[..., Wal]) -> None:
    """The crash came before the first batch of a segment, and then they were committed after all (Raft Figure 8)."""
    wal = open_wal(512)
    wal.append(HardState(2, 0, 1), entries(1, 3, term=2, size=100))
    memory_fs.works = 2
    with pytest.raises(StorageError):
        wal.append(HardState(3, 0, 1), entries(2, 1, term=3, size=200))
    assert len(memory_fs.files) == 2
    memory_fs.lose_power()
    wal = open_wal(512)
    wal.append(HardState(4, 0, 4), entries(4, 1, term=4))
    wal.trim(1)
    assert open_wal(512).recovered.entries[-3:] == [*entries(2, 2, term=2, size=100), *entries(4, 1, term=4)]


@pytest.mark.parametrize("flip", [4, 20, 30])
def test_corruption_of_a_confirmed_batch_prevents_startup_and_reports_a_remedy(
    flip: int, open_wal: Callable[..., Wal], memory_fs: Any
) -> None:
    wal = open_wal()
    for index in (1, 2, 3):
        offset = wal._offset
        wal.append(None, entries(index, 1))
        if index == 1:
            corrupted = offset + flip
    last_segment(memory_fs).data[corrupted] ^= 0x10
    with pytest.raises(StorageError, match=r"damaged at byte .* restore this member from a backup"):
        open_wal()


def test_zeros_inside_confirmed_batches_are_corruption(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    wal = open_wal()
    offset = wal._offset
    for index in range(1, 5):
        wal.append(None, entries(index, 2))
    data = last_segment(memory_fs).data
    data[offset : offset + 100] = bytes(100)
    with pytest.raises(StorageError, match="damaged"):
        open_wal()


def test_a_damaged_earlier_segment_prevents_startup(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    wal = open_wal(512)
    for index in range(1, 40):
        wal.append(None, entries(index, 1))
    first = memory_fs.files[min(memory_fs.files)]
    first.data[200] ^= 1
    with pytest.raises(StorageError, match="damaged"):
        open_wal(512)


@pytest.mark.parametrize("flipped", [True, False], ids=["one bit", "all of it"])
def test_corruption_of_the_last_batch_of_an_earlier_segment_prevents_startup(
    flipped: bool, open_wal: Callable[..., Wal], memory_fs: Any
) -> None:
    """The batch had replaced entries, which would reappear without a gap."""
    wal = open_wal(2048)
    wal.append(None, entries(1, 10))
    offset = wal._offset
    wal.append(None, entries(6, 3, term=2, size=100))
    wal.append(None, entries(9, 1, term=2, size=1000))
    assert len(memory_fs.files) == 2
    data = memory_fs.files[min(memory_fs.files)].data
    data[offset:] = bytes([data[offset] ^ 1]) + data[offset + 1 :] if flipped else bytes(len(data) - offset)
    with pytest.raises(StorageError, match=f"{min(memory_fs.files)} is damaged at byte {offset}"):
        open_wal(2048)


def test_a_value_that_looks_like_a_batch_is_not_mistaken_for_one(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    wal = open_wal()
    wal.append(None, entries(1, 1))
    forged = encode_batch(99, [(Kind.HARD_STATE, bytes(24))])
    value = b"".join(forged + bytes(9) for _ in range(8))  # at every alignment
    torn = encode_batch(wal._batch + 1, [(Kind.ENTRY, entry_payload(Entry(2, 1, value + bytes(9))))], wal._seed)
    last_segment(memory_fs).write(torn[:-8] + b"lost", wal._offset)
    assert open_wal().recovered.entries == entries(1, 1)


def test_a_log_in_the_previous_format_is_read_and_continued(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    """Its segments have no seed and do not refer to the previous segment."""
    open_wal()
    segment = last_segment(memory_fs)
    head = bytearray(scan_segment(memoryview(bytes(segment.data))).records[0].payload[:-4])
    head[0:8] = (2).to_bytes(8, "little")
    written = encode_batch(1, [(Kind.SEGMENT, bytes(head))])
    segment.resize(0, 4096)
    segment.write(written + encode_batch(2, [(Kind.ENTRY, entry_payload(entries(1, 1)[0]))]), 0)
    for index in range(2, 300):
        open_wal().append(None, entries(index, 1))
    assert len(memory_fs.files) > 1
    assert open_wal().recovered.entries == entries(1, 299)


def test_a_missing_segment_prevents_startup(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    wal = open_wal(512)
    for index in range(1, 40):
        wal.append(None, entries(index, 1))
    del memory_fs.files[sorted(memory_fs.files)[1]]
    with pytest.raises(StorageError):
        open_wal(512)


def test_segments_of_two_members_do_not_mix(open_wal: Callable[..., Wal], memory_fs: Any) -> None:
    wal = open_wal(512)
    for index in range(1, 20):
        wal.append(None, entries(index, 1))
    Wal(memory_fs, Path("/other"), Identity(7, 2), 512)
    foreign = memory_fs.files[next(path for path in memory_fs.files if path.parent == Path("/other"))]
    memory_fs.files[DIRECTORY / "00000000000000ff-0000000000000014.wal"] = foreign
    with pytest.raises(StorageError, match="another member"):
        open_wal(512)


def test_an_unknown_log_format_is_reported(memory_fs: Any, open_wal: Callable[..., Wal]) -> None:
    open_wal()
    segment = last_segment(memory_fs)
    payload = bytearray(scan_segment(memoryview(bytes(segment.data))).records[0].payload)
    payload[0] = 99
    segment.write(encode_batch(1, [(Kind.SEGMENT, bytes(payload))]), 0)
    with pytest.raises(StorageError, match="log format 99"):
        open_wal()


def test_real_files_survive_reopening(tmp_path: Path) -> None:
    for round in range(5):
        wal = Wal(OSFS(), tmp_path, IDENTITY, 4096)
        assert wal.recovered.entries == entries(1, round * 50)
        for index in range(round * 50 + 1, round * 50 + 51):
            wal.append(None, entries(index, 1))
        wal.close()
    assert all(path.stat().st_size == 4096 for path in tmp_path.iterdir())


def test_identity_comes_from_the_disk_once_there_is_one(tmp_path: Path) -> None:
    Wal(OSFS(), tmp_path, IDENTITY).close()
    assert Wal(OSFS(), tmp_path, Identity(9, 9)).identity == IDENTITY


def test_a_full_disk_is_reported(memory_fs: Any, open_wal: Callable[..., Wal]) -> None:
    wal = open_wal()

    def refuse(data: bytes, offset: int) -> None:
        raise OSError(28, "No space left on device")

    last_segment(memory_fs).write_durably = refuse
    with pytest.raises(StorageError, match="cannot write the log in /wal: No space left on device"):
        wal.append(None, entries(1, 1))


def test_the_kind_of_an_entry_is_kept(memory_fs: Any) -> None:
    wal = Wal(memory_fs, DIRECTORY, IDENTITY, 4096)
    written = [Entry(1, 1, b"members", EntryKind.CONF_CHANGE), Entry(2, 1, b"")]
    wal.append(HardState(1, 0, 1), written)
    assert Wal(memory_fs, DIRECTORY, IDENTITY, 4096).recovered.entries == written


def test_a_log_that_is_reset_discards_earlier_entries(memory_fs: Any) -> None:
    wal = Wal(memory_fs, DIRECTORY, IDENTITY, 4096)
    wal.append(HardState(1, 0, 1), [Entry(1, 1, b"a"), Entry(2, 1, b"b")])
    wal.append(HardState(3, 0, 9), [Entry(10, 3, b"c")], 9)
    again = Wal(memory_fs, DIRECTORY, IDENTITY, 4096)
    assert again.recovered == (HardState(3, 0, 9), [Entry(10, 3, b"c")])
    again.append(HardState(4, 0, 20), [], 20)
    assert again.last_index == 20
    final = Wal(memory_fs, DIRECTORY, IDENTITY, 4096)
    assert final.recovered.entries == [] and final.last_index == 20


def test_an_entry_below_a_trimmed_segment_replaces_what_follows(memory_fs: Any) -> None:
    """The leader of a new term overwrites entries, and the segment with the beginning of the old ones is gone."""
    wal = Wal(memory_fs, DIRECTORY, IDENTITY, 512)
    for index in range(1, 12):
        wal.append(None, [Entry(index, 1, b"x" * 100)])
    wal.trim(9)
    first = Wal(memory_fs, DIRECTORY, IDENTITY, 512).recovered.entries[0].index
    wal.append(HardState(2, 0, 1), [Entry(first - 1, 2, b"y")])
    assert Wal(memory_fs, DIRECTORY, IDENTITY, 512).recovered.entries == [Entry(first - 1, 2, b"y")]


@pytest.mark.parametrize(
    ("error", "kind"), [(OSError(errno.ENOSPC, "cause"), DiskFull), (OSError("cause"), StorageError)]
)
def test_a_segment_is_removed_once_its_last_entry_is_covered_and_a_failure_is_reported(
    open_wal: Callable[..., Wal], memory_fs: Any, error: OSError, kind: type
) -> None:
    wal = open_wal(512)
    index = 0
    while len(memory_fs.files) < 2:
        index += 1
        wal.append(None, entries(index, 1))
    memory_fs.remove = MagicMock(side_effect=error)
    wal.trim(index - 2)
    with pytest.raises(StorageError, match=r"cannot trim .*: cause") as raised:
        wal.trim(index - 1)
    assert raised.type is kind
