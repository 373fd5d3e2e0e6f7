"""Subprocesses that services run."""

import asyncio
import os
import sys
from pathlib import Path

import pytest
import uvloop
from support.waiting import until_async

from knarr.processes.child import Child
from knarr.processes.subprocesses import run, wait_for_exit


async def test_a_programs_output_and_exit_code_are_returned() -> None:
    result = await run(["sh", "-c", "cat; echo $WORD >&2; exit 3"], b"given", env={"WORD": "x", "PATH": os.defpath})
    assert (result.returncode, result.stdout, result.stderr) == (3, b"given", b"x\n")


async def test_more_output_than_a_pipe_holds() -> None:
    assert len((await run(["head", "-c", "3000000", "/dev/zero"])).stdout) == 3_000_000


async def test_a_missing_program_raises_file_not_found() -> None:
    with pytest.raises(FileNotFoundError):
        await run(["/nowhere/at/all"])


async def test_cancelling_kills_the_process_and_its_children(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    task = asyncio.create_task(run(["sh", "-c", f"sleep 1000 & echo $! $$ >{pids}; wait"]))
    await until_async(lambda: pids.exists() and pids.read_text().endswith("\n"))
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    for pid in pids.read_text().split():
        await until_async(
            lambda stat=Path("/proc", pid, "stat"): not stat.exists() or stat.read_text().split()[2] == "Z",
            retry_on=(FileNotFoundError, ProcessLookupError),  # it is reaped between the two checks
        )


async def test_termination_by_a_signal_is_reported() -> None:
    process = Child(["sleep", "1000"])
    process.kill()
    assert await wait_for_exit(process) == await wait_for_exit(process) == -9


def test_no_python_runs_between_fork_and_exec() -> None:
    """Running Python code in the fork of a threaded process occasionally crashed the child."""
    forks: list[int] = []
    os.register_at_fork(before=lambda: forks.append(1))
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        assert runner.run(run([sys.executable, "-c", "print(1)"])).stdout == b"1\n"
    assert forks == []
