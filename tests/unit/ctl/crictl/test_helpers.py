"""The pure helpers of ``ctl cri``: formatting, tables, configs, log lines, ports and statuses."""

import asyncio
import socket
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from knarr.containers.crilog import Formatter, parse, stamp_ns, tail_offset
from knarr.containers.logreader import LogReader, numbered_files
from knarr.cri_runtime.service.streaming import StreamingServer
from knarr.cri_runtime.shim.logs import LogFile
from knarr.ctl.crictl import config
from knarr.ctl.crictl.logs import print_lines
from knarr.ctl.crictl.streams import parse_port
from knarr.ctl.lib.console.stream_client import StreamTLS, forward_connection
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.durations import parse_since
from knarr.ctl.lib.printing import formatting
from knarr.formats.units import human_size
from knarr.streams import status


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (0.5, "Less than a second"),
        (1, "1 second"),
        (59, "59 seconds"),
        (60, "About a minute"),
        (125, "2 minutes"),
        (3600, "About an hour"),
        (7300, "2 hours"),
        (3 * 86400, "3 days"),
        (20 * 86400, "2 weeks"),
        (100 * 86400, "3 months"),
        (800 * 86400, "2 years"),
    ],
)
def test_ages_are_formatted_as_in_docker(seconds: float, words: str) -> None:
    assert formatting.human_duration(seconds) == words


@pytest.mark.parametrize(
    ("size", "precision", "words"),
    [(0, 4, "0B"), (999, 4, "999B"), (1651697, 3, "1.65MB"), (733184, 4, "733.2kB"), (2.5e9, 4, "2.5GB")],
)
def test_sizes_are_formatted_as_in_docker(size: float, precision: int, words: str) -> None:
    assert human_size(size, precision) == words


def test_columns_are_at_least_twenty_wide_and_the_last_is_not_padded() -> None:
    assert formatting.table([["A", "B"], ["x" * 18, "y"]]) == f"{'A':21}B\n{'x' * 18:21}y\n"
    assert formatting.table([["A", "B"]]) == f"{'A':20}B\n"


def test_timestamps_have_the_digits_they_need(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    assert formatting.timestamp(1_500_000_000_120_000_000) == "2017-07-14T02:40:00.12Z"
    assert formatting.timestamp(1_500_000_000_000_000_000) == "2017-07-14T02:40:00Z"
    assert formatting.timestamp(0) == "0001-01-01T00:00:00Z"


def test_configs_are_read_in_either_spelling(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "c.json"
    path.write_text(
        '{"metadata": {"name": "n"}, "image": {"image": "i"}, "log_path": "l", "workingDir": "/w", "annotations":'
        ' {"free": "form"}, "envs": [{"key": "K", "value": "päß"}],'
        ' "linux": {"resources": {"cpu_shares": 2}, "typo": 1}}'
    )
    read = config.load_container_config(path)
    assert (read.log_path, read.working_dir, read.linux.resources.cpu_shares) == ("l", "/w", 2)
    assert read.envs[0].value.decode() == "päß"
    assert "unknown field linux.typo is ignored" in capsys.readouterr().err


def test_a_stop_signal_has_crictls_name(tmp_path: Path) -> None:
    from knarr.protos.cri import runtime_pb2

    path = tmp_path / "c.yaml"
    path.write_text("metadata: {name: c}\nimage: {image: i}\nstop_signal: SIGUSR1\n")
    read = config.load_container_config(path)
    assert read.stop_signal == runtime_pb2.SIGNAL_SIGUSR1
    assert read.image.user_specified_image == "i"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("{", "neither JSON nor YAML"),
        ("[]", "expected an object"),
        ("metadata: {name: a}", "metadata.namespace must be set"),
        ("metadata: {name: a, namespace: x, attempt: many}", "attempt"),
    ],
)
def test_a_bad_pod_config_is_named(tmp_path: Path, text: str, complaint: str) -> None:
    path = tmp_path / "pod.yaml"
    path.write_text(text)
    with pytest.raises(CtlError, match=complaint) as raised:
        config.load_pod_config(path)
    assert str(path) in str(raised.value)


def test_a_pod_config_without_uid_gets_one(tmp_path: Path) -> None:
    path = tmp_path / "pod.yaml"
    path.write_text("metadata: {name: a, namespace: x}")
    assert len(config.load_pod_config(path).metadata.uid) == 36


LOG = (
    b"2026-01-31T12:00:00.5Z stdout F one\n"
    b"2026-01-31T12:00:01+02:00 stderr F err\n"
    b"2026-01-31T12:00:02Z stdout P two, \n"
    b"2026-01-31T12:00:03Z stdout F and its end\n"
    b"2026-01-31T12:00:04Z stdout F \n"
)


def render_log(data: bytes, **options: Any) -> bytes:
    formatter = Formatter(**options)
    return b"".join(formatter.format(parse(line)) for line in data.splitlines(keepends=True))


def test_partial_entries_are_one_line() -> None:
    assert render_log(LOG) == b"one\nerr\ntwo, and its end\n\n"
    assert render_log(LOG, timestamps=True).splitlines()[2] == b"2026-01-31T12:00:02Z two, and its end"


def test_logs_are_filtered_by_stream_time_and_size() -> None:
    assert render_log(LOG, streams=["stderr"]) == b"err\n"
    assert render_log(LOG, since_ns=stamp_ns("2026-01-31T12:00:02Z")) == b"two, and its end\n\n"
    assert render_log(LOG, bytes_left=5) == b"one\ne"


@pytest.mark.parametrize(("lines", "start"), [(0, b""), (1, b"2026-01-31T12:00:04Z"), (2, b"2026-01-31T12:00:02Z")])
def test_a_tail_counts_whole_lines(lines: int, start: bytes) -> None:
    def read(offset: int, length: int) -> bytes:
        return LOG[offset : offset + length]

    assert LOG[tail_offset(read, len(LOG), lines) :].startswith(start)
    assert tail_offset(read, len(LOG), 99) == 0


@pytest.mark.parametrize("line", [b"\n", b"no log\n", b"2026-01-31T12:00:00Z stdin F x\n"])
def test_a_malformed_log_line_is_reported(line: bytes) -> None:
    with pytest.raises(CtlError, match="not a CRI log line"):
        print_lines(Formatter(), [line])


def test_reading_a_growing_log_terminates(tmp_path: Path) -> None:
    """A container may write faster than we read."""
    log = tmp_path / "0.log"
    log.write_bytes(LOG)
    with LogReader(log) as reader:
        with log.open("ab") as container:
            read = 0
            for _ in reader.lines():
                read += 1
                container.write(LOG)
                container.flush()
        assert read == LOG.count(b"\n")
        assert len(list(reader.lines())) == read * read


def test_lines_written_just_before_a_rotation_are_read(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(b"1\n")
    with LogReader(log) as reader:
        seen = []
        for line in reader.lines():
            seen.append(line)
            if line == b"1\n":
                with log.open("ab") as container:
                    container.write(b"2\n")
                log.rename(tmp_path / "0.log.1")
                log.write_bytes(b"3\n")
        assert seen == [b"1\n", b"2\n", b"3\n"]


def test_a_rotated_file_is_read_until_the_runtime_writes_to_the_new_one(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    with log.open("wb", buffering=0) as runtime, LogReader(log) as reader:
        runtime.write(b"1\n")
        log.rename(tmp_path / "0.log.1")
        log.touch()
        assert list(reader.lines()) == [b"1\n"]
        runtime.write(b"2\n")
        log.write_bytes(b"3\n")
        assert list(reader.lines()) == [b"2\n", b"3\n"]


@pytest.mark.parametrize("lines", [0, 1, 3, 4000, 9000])
def test_the_last_lines_of_a_long_log(tmp_path: Path, lines: int) -> None:
    log = tmp_path / "0.log"
    text = [b"2026-01-31T12:00:00Z stdout F line %d\n" % number for number in range(8000)]
    log.write_bytes(b"".join(text))
    with LogReader(log) as reader:
        reader.seek_tail(lines)
        assert list(reader.lines()) == (text[-lines:] if lines else [])


@pytest.mark.parametrize(("lines", "shown"), [(-1, 9), (0, 0), (2, 2), (3, 3), (5, 5), (9, 9), (20, 9)])
def test_rotated_files_are_read_as_one_log(tmp_path: Path, lines: int, shown: int) -> None:
    text = [b"2026-01-31T12:00:00Z stdout F line %d\n" % number for number in range(12)]
    for name, start in (("0.log.2", 0), ("0.log.1", 3), ("0.log", 6)):
        (tmp_path / name).write_bytes(b"".join(text[start : start + 3]))
    with LogReader(tmp_path / "0.log") as reader:
        reader.seek_tail(lines)
        assert list(reader.lines()) == text[9 - shown : 9]
        (tmp_path / "0.log").replace(tmp_path / "0.log.2")  # two rotations between reads
        (tmp_path / "0.log.1").write_bytes(text[9])
        (tmp_path / "0.log").write_bytes(b"".join(text[10:]))
        assert list(reader.lines()) == text[9:]


def test_a_reader_continues_after_its_file_was_rotated_away(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(b"1\n")
    with LogReader(log) as reader:
        assert list(reader.lines()) == [b"1\n"]
        log.unlink()
        for name, line in (("0.log.10", b"2\n"), ("0.log.9", b"3\n"), ("0.log", b"4\n")):
            (tmp_path / name).write_bytes(line)
        assert list(reader.lines()) == [b"2\n", b"3\n", b"4\n"]


def test_a_rotation_while_the_files_are_opened_loses_no_line(tmp_path: Path) -> None:
    writer = LogFile(str(tmp_path / "0.log"), bytes_max=2, files_max=9)
    writer.append(b"1\n2\n3\n")
    pending = [b"5\n", b"4\n"]

    def list_and_rotate(log: str, names: Iterable[str]) -> list[str]:
        if pending:
            writer.append(pending.pop())
        return numbered_files(log, names)

    with LogReader(tmp_path / "0.log", list_and_rotate) as reader:
        assert b"".join(reader.lines()) == b"1\n2\n3\n4\n5\n"
    writer.close()


def test_since_takes_durations_and_refuses_the_rest() -> None:
    assert parse_since("1h30m") < parse_since("42m")
    with pytest.raises(CtlError, match="neither a time"):
        parse_since("yesterday")


@pytest.mark.parametrize(("text", "pair"), [("80", (80, 80)), ("8080:80", (8080, 80)), (":80", (0, 80))])
def test_port_pairs(text: str, pair: tuple[int, int]) -> None:
    assert parse_port(text) == pair


@pytest.mark.parametrize("text", ["", "x", "80:", "80:x", "0", "1:70000"])
def test_bad_port_pairs(text: str) -> None:
    with pytest.raises(CtlError, match="port"):
        parse_port(text)


def test_a_status_is_an_exit_code_or_a_failure() -> None:
    for code in (0, 7):
        assert status.exit_code_of(status.encode(status.exited(code), 5)) == code
    for version in (1, 5):
        with pytest.raises(ValueError, match=r"^no such file$"):
            status.exit_code_of(status.encode(status.failed("no such file"), version))
    with pytest.raises(ValueError, match="before the command did"):
        status.exit_code_of(None)


async def test_a_port_is_forwarded_both_ways_until_the_pod_closes_it() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write((await reader.readexactly(100_000))[::-1])
        writer.close()

    async def dial(port: int) -> socket.socket:
        sock = socket.socket()
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", port))
        return sock

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await forward_connection(server.port_forward_url(dial, [remote]), reader, writer, StreamTLS())
        writer.close()

    server = StreamingServer()
    await server.start()
    data = bytes(range(250)) * 400
    async with (
        await asyncio.start_server(serve, "127.0.0.1", 0) as pod,
        await asyncio.start_server(handle, "127.0.0.1", 0) as local,
    ):
        remote = pod.sockets[0].getsockname()[1]
        reader, writer = await asyncio.open_connection(*local.sockets[0].getsockname())
        writer.write(data)
        assert await reader.read(-1) == data[::-1]
        writer.close()
    await server.aclose()


def test_a_missing_runtime_is_reported_with_a_remedy(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "knarr.ctl", "--runtime-endpoint", f"unix://{tmp_path}/no.sock", "cri", "ps"]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 1
    assert result.stderr.startswith(f"error: cannot connect to a container runtime at unix://{tmp_path}/no.sock")
    assert "ctl up" in result.stderr


def test_help_loads_neither_grpc_nor_generated_code() -> None:
    script = "import sys, knarr.ctl.crictl\n"
    script += "sys.exit(any(m.split('.')[0] in ('grpc', 'google', 'aiohttp') for m in sys.modules))"
    assert subprocess.run([sys.executable, "-c", script]).returncode == 0
