"""CRI's log format, checked against a reader that follows the format's rules."""

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.cri_runtime.shim.logs import CONTENT_MAX, Clock, Framer, LogFile

NOW_NS = 1767323045000000006
STAMP = b"2026-01-02T03:04:05.000000006Z"


def read_back(log: bytes) -> bytes:
    """The output that a reader reassembles from a log: P entries are partial, F entries end a line."""
    text = b""
    for line in log.split(b"\n")[:-1]:
        stamp, stream, tag, content = line.split(b" ", 3)
        assert len(stamp) == len(STAMP) and stream == b"stdout" and tag in (b"P", b"F")
        assert len(content) <= CONTENT_MAX
        text += content + (b"\n" if tag == b"F" else b"")
    return text


def stopped_clock() -> Clock:
    return Clock(lambda: NOW_NS)


def test_full_and_partial_lines() -> None:
    framer = Framer("stderr", stopped_clock())
    second, third, fourth = (b"2026-01-02T03:04:05.00000%d006Z" % number for number in (1, 2, 3))
    assert framer.feed(b"%s\ntw") == STAMP + b" stderr F %s\n"
    assert framer.feed(b"o\n\n") == second + b" stderr F two\n" + third + b" stderr F \n"
    assert framer.feed(b"no newline") == b""
    assert framer.finish() == fourth + b" stderr P no newline\n"
    assert framer.finish() == b""


def test_a_carriage_return_before_the_newline_is_stripped() -> None:
    assert Framer("stdout", stopped_clock()).feed(b"dos\r\n") == STAMP + b" stdout F dos\n"
    assert Framer("stdout", stopped_clock(), exact=True).feed(b"dos\r\n") == STAMP + b" stdout F dos\r\n"


@given(st.lists(st.binary(max_size=3 * CONTENT_MAX).map(lambda b: b.replace(b"\r", b"")), max_size=6))
def test_any_output_is_read_back_unchanged(chunks: list[bytes]) -> None:
    framer = Framer("stdout", Clock())
    log = b"".join(framer.feed(chunk) for chunk in chunks) + framer.finish()
    assert read_back(log) == b"".join(chunks)


@given(st.integers(0, 10**9), st.lists(st.tuples(st.integers(0, 10**8), st.integers(1, 65536)), max_size=20))
def test_times_rise_and_stay_close_to_the_clock(now_ns: int, reads: list[tuple[int, int]]) -> None:
    clock = Clock(lambda: now_ns)
    last_ns = -1
    for delay_ns, count in reads:
        now_ns += delay_ns
        second, nanoseconds = clock.take(count)
        assert len(nanoseconds) == count and nanoseconds[-1] < 10**9
        assert second * 10**9 + nanoseconds[0] >= max(now_ns, last_ns + 1)
        last_ns = second * 10**9 + nanoseconds[-1]
        assert last_ns - now_ns < 25 * 10**6


def test_times_follow_a_clock_that_is_set_back() -> None:
    clock = Clock(iter([NOW_NS, 5 * 10**9]).__next__)
    clock.take(1)
    assert clock.take(2) == (5, range(0, 2000, 1000))


def test_a_log_continues_in_a_new_file_after_reopen(tmp_path: Path) -> None:
    path = tmp_path / "log"
    log = LogFile(str(path))
    log.append(b"1\n")
    path.rename(tmp_path / "old")
    log.append(b"2\n")
    log.reopen()
    log.append(b"3\n")
    log.close()
    assert ((tmp_path / "old").read_bytes(), path.read_bytes()) == (b"1\n2\n", b"3\n")


def test_output_that_the_disk_refuses_is_counted(tmp_path: Path) -> None:
    log = LogFile(str(tmp_path / "log"))
    full = os.open("/dev/full", os.O_WRONLY)
    os.dup2(full, log._fd)
    os.close(full)
    log.append(b"lost\n")
    assert log.dropped_bytes == 5
    log.close()


def test_a_log_on_a_full_disk_ends_with_a_complete_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LogFile(str(tmp_path / "log"))
    log.append(b"one\n")
    real = os.write
    monkeypatch.setattr(os, "write", lambda fd, data: real(fd, data[:7]))  # a short write
    log.append(b"two\nthree\n")
    monkeypatch.setattr(os, "write", real)
    log.append(b"four\n")
    log.close()
    assert (tmp_path / "log").read_bytes() == b"one\ntwo\nfour\n"
    assert log.dropped_bytes == len(b"three\n")


def test_a_log_must_be_a_regular_file_and_not_a_symlink(tmp_path: Path) -> None:
    (tmp_path / "elsewhere").write_text("kept")
    (tmp_path / "link").symlink_to(tmp_path / "elsewhere")
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    for name in ("link", "pipe"):
        with pytest.raises(OSError, match=r"symbolic|regular"):
            LogFile(str(tmp_path / name))
    os.close(reader)
    with pytest.raises(OSError, match="No such device"):  # a pipe without a reader: not waited for
        LogFile(str(tmp_path / "pipe"))


def test_a_limited_log_is_rotated_and_keeps_the_configured_number_of_files(tmp_path: Path) -> None:
    log = LogFile(str(tmp_path / "log"), bytes_max=10, files_max=3)
    for entry in (b"one\n", b"two\n", b"three\n", b"four\n", b"longer than it all\n", b"six\n"):
        log.append(entry)
    log.close()
    texts = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert texts == {"log": "six\n", "log.1": "longer than it all\n", "log.2": "four\n"}
    log = LogFile(str(tmp_path / "log"), bytes_max=10, files_max=3)
    log.append(b"1\n22\n333\n4444\n55555\n")  # one write of a container
    log.close()
    texts = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert texts == {"log": "55555\n", "log.1": "333\n4444\n", "log.2": "six\n1\n22\n"}
    log = LogFile(str(tmp_path / "log"), bytes_max=5)
    log.append(b"seven\n")
    log.close()
    assert (tmp_path / "log").read_text() == "seven\n"
