"""The pure parts of attach, exec, logs, archives and stats."""

import asyncio
from pathlib import Path

import pytest

from knarr.containers.crilog import Entry
from knarr.cri_runtime.engine.errors import BadRequest, EngineError
from knarr.cri_runtime.engine.streams import stats
from knarr.cri_runtime.engine.streams.client_io import BACKLOG_BYTES, DetachKeys, OutputBuffer, parse_keys
from knarr.cri_runtime.engine.streams.files import clean_path
from knarr.cri_runtime.engine.streams.logs import LogOptions, details_of, read_log


@pytest.mark.parametrize("cut", range(1, 8))
def test_detach_keys_are_found_wherever_the_input_is_split(cut: int) -> None:
    keys = DetachKeys(b"\x10\x11")
    data = b"a\x10b\x10\x10\x11rest"
    first, second = keys.feed(data[:cut]), (b"", False)
    if not first[1]:
        second = keys.feed(data[cut:])
    assert first[1] or second[1]
    assert first[0] + second[0] == b"a\x10b\x10"


async def test_a_log_with_long_lines_is_read_in_small_batches(tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes((b"2026-01-01T00:00:00Z stdout P " + b"x" * 16384 + b"\n") * 200)
    sizes = [sum(len(data) for _, data in batch) async for batch in read_log(tmp_path / "log", LogOptions([1]))]
    assert sum(sizes) == 200 * 16384
    assert max(sizes) <= 128 << 10


def test_detach_keys_are_characters_or_controls() -> None:
    assert (parse_keys(""), parse_keys("ctrl-@,x,ctrl-],DEL")) == (b"\x10\x11", b"\x00x\x1d\x7f")
    with pytest.raises(BadRequest, match=r"Invalid detach keys \(ctrl-\)"):
        parse_keys("ctrl-")


async def test_a_writer_waits_for_a_slow_reader_until_the_limit_is_lifted() -> None:
    buffer = OutputBuffer([1])
    await buffer.put(2, bytes(2 * BACKLOG_BYTES))
    writing = asyncio.create_task(buffer.put(1, data := bytes(BACKLOG_BYTES + 1)))
    await asyncio.sleep(0)
    assert not writing.done()
    buffer.lift_limit()
    await writing
    buffer.end()
    assert [chunk async for chunk in buffer] == [(1, data)]


@pytest.mark.parametrize("stamp", ["1970-01-01T00:01:40.000000002Z", "1970-01-01T01:01:40.000000002+01:00"])
def test_entries_are_selected_to_the_nanosecond(stamp: str) -> None:
    entry = Entry(stamp, "stderr", True, b"x")
    at = 100 * 10**9 + 2
    assert LogOptions([2], since_ns=at, until_ns=at, timestamps=True).formatter().format(entry) == f"{stamp} x".encode()
    for options in (LogOptions([1]), LogOptions([2], since_ns=at + 1), LogOptions([2], until_ns=at - 1)):
        assert options.formatter().format(entry) == b""


def test_details_are_the_labels_and_variables_that_the_options_name() -> None:
    options = {"labels": "a", "env-regex": "^B", "tag": "t"}
    assert details_of(options, {"a": "1 2", "b": "no"}, ["BC=3", "AB=no"]) == "BC=3,a=1+2,tag=t"


def test_a_path_keeps_its_ending_and_stays_in_the_root() -> None:
    paths = {"d/e/..": "/d", "/d//": "/d/", "d/.": "/d/.", ".": "/.", "/": "/", "/../f": "/f", "//f": "/f"}
    assert {path: clean_path(path) for path in paths} == paths


def test_block_io_is_listed_by_device_and_direction() -> None:
    lists = stats.parse_io("8:16 rbytes=4096 wbytes=512 rios=1 wios=2 dbytes=0 dios=0")
    assert lists["io_service_bytes_recursive"] == [
        {"major": 8, "minor": 16, "op": "read", "value": 4096},
        {"major": 8, "minor": 16, "op": "write", "value": 512},
    ]
    assert [row["value"] for row in lists["io_serviced_recursive"]] == [1, 2]


def test_the_output_of_ps_is_reduced_to_the_containers_processes() -> None:
    text = "USER PID COMMAND\nroot 1 init\nweb 71 sleep 9\n"
    assert stats.parse_ps(text, [71])["Processes"] == [["web", "71", "sleep 9"]]
    with pytest.raises(EngineError, match="Couldn't find PID field"):
        stats.parse_ps("COMMAND\ninit\n", [1])
