"""The records of long commands, and how those commands treat signals and a lost terminal."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.unfinished import BACKUP, DOWN, NEW_KEYS, PURGE, UP, UPGRADE, Attempt, Operation
from knarr.ctl.main import exit_code_of


@pytest.fixture(autouse=True)
def with_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unfinished, "has_hung_up", lambda: False)


def interrupt(directory: Path, operation: Operation) -> None:
    with pytest.raises(KeyboardInterrupt), unfinished.recorded(directory, operation):
        raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("finished", "left"),
    [
        (BACKUP, [DOWN, PURGE, UPGRADE, NEW_KEYS]),
        (UP, [UPGRADE, NEW_KEYS]),
        (DOWN, [PURGE, NEW_KEYS]),
        (PURGE, []),
    ],
)
def test_a_record_stays_until_its_work_is_done(tmp_path: Path, finished: Operation, left: list[Operation]) -> None:
    for operation in (DOWN, PURGE, BACKUP, UPGRADE, NEW_KEYS):
        interrupt(tmp_path, operation)
    with unfinished.recorded(tmp_path, finished):
        assert finished not in unfinished.interrupted(tmp_path)
    assert unfinished.interrupted(tmp_path) == left
    assert any(tmp_path.iterdir()) == bool(left)


def test_an_error_leaves_only_the_record_of_an_earlier_attempt(tmp_path: Path) -> None:
    interrupt(tmp_path, DOWN)
    for operation in (DOWN, UP):
        with pytest.raises(CtlError), unfinished.recorded(tmp_path, operation):
            raise CtlError
    assert unfinished.interrupted(tmp_path) == [DOWN]


def test_undone_work_is_reported_only_if_the_user_has_not_seen_that() -> None:
    undone = Attempt(is_resumed=False, is_undone=True)
    assert not unfinished.keeps_record(undone, SystemExit(), is_output_lost=False)
    assert unfinished.keeps_record(undone, CtlError(), is_output_lost=True)


def test_a_command_runs_even_if_it_cannot_be_recorded(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with unfinished.recorded(tmp_path / "file", DOWN) as attempt:
        assert not attempt.is_resumed


@pytest.mark.parametrize(("words", "is_warned"), [("config view", True), ("status", True), ("options", False)])
def test_later_commands_warn(tmp_path: Path, capsys: pytest.CaptureFixture[str], words: str, is_warned: bool) -> None:
    interrupt(tmp_path, BACKUP)
    exit_code_of([f"--state-dir={tmp_path}", *words.split()])
    assert ("'ctl backup create --full' was interrupted" in capsys.readouterr().err) == is_warned


def test_a_host_that_has_not_joined_is_not_told_to_start_a_cluster(tmp_path: Path) -> None:
    interrupt(tmp_path, unfinished.JOIN)
    assert "ctl up" not in unfinished.warnings(tmp_path)[0]
    (tmp_path / "up.json").touch()
    assert "run 'ctl up'" in unfinished.warnings(tmp_path)[0]


COMMAND = """
import asyncio, os, pty, signal, subprocess, sys
from knarr.ctl.lib.console.hangup import has_hung_up, survive_hangup

async def wait():
    cleanup = asyncio.create_task((is_canceled := asyncio.Event()).wait())
    try:
        signal.raise_signal(signal.SIGTERM)
        await asyncio.Event().wait()
    finally:
        signal.raise_signal(signal.SIGTERM)
        is_canceled.set()
        await cleanup
        print("undone")

for number in (signal.SIGHUP, signal.SIGTERM):
    signal.signal(number, signal.SIG_DFL)
with survive_hangup():
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "code", "output"),
    [
        ("signal.raise_signal(signal.SIGHUP); print(has_hung_up())", 0, "True\n"),
        ("a, b = pty.openpty(); os.dup2(b, 2); os.close(a); print(1, file=sys.stderr); print(2)", 0, "2\n"),
        ("a, b = os.pipe(); os.dup2(b, 1); os.close(a); print(1, flush=True); print(2)", 0, ""),
        ("print(subprocess.call(['sh', '-c', 'kill -HUP $$']))", 0, f"{-signal.SIGHUP}\n"),
        ("signal.raise_signal(signal.SIGTERM); print(1)", 143, ""),
        ("asyncio.run(wait())", 143, "undone\n"),
    ],
)
def test_a_hangup_is_survived_and_sigterm_unwinds(body: str, code: int, output: str) -> None:
    result = subprocess.run([sys.executable, "-c", f"{COMMAND}    {body}"], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (code, output, "")
