"""Independent stages are built concurrently."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.runner import Output, RunResult
from knarr.cri_runtime.build.state import RunCommand


class BarrierRunner:
    """A fake runner: each command exits once the expected number of commands run concurrently."""

    def __init__(self, tmp_path: Path, expected: int) -> None:
        self.upper = tmp_path / "upper"
        self.upper.mkdir()
        self.barrier = asyncio.Barrier(expected)
        self.waited_for = asyncio.Event()
        self.cancelled = 0

    @asynccontextmanager
    async def run(
        self, command: RunCommand, lower: Sequence[Path], output: Output, mounts: Sequence[Any] = ()
    ) -> AsyncIterator[RunResult]:
        """Wait for the other commands; ``fail`` fails as soon as another command is waiting."""
        if command.argv[-1] == "fail":
            await self.waited_for.wait()
            yield RunResult(7, self.upper)
            return
        try:
            self.waited_for.set()
            await self.barrier.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        yield RunResult(0, self.upper)


@pytest.mark.root
async def test_stages_run_concurrently(build: Any, builder: Any, tmp_path: Path) -> None:
    builder.runner = BarrierRunner(tmp_path, 2)
    text = """FROM scratch AS base
COPY a /a
FROM base AS one
RUN one
FROM base AS two
RUN two
FROM base
COPY --from=one /a /1
COPY --from=two /a /2
"""
    result = await build(text, {"a": "A"})
    assert set(await result.files()) == {"a", "1", "2"}
    numbers = [step for step, status, _ in result.steps if status == "running"]
    assert numbers == [f"{n}/9" for n in range(1, 10)]


@pytest.mark.root
async def test_the_first_failure_cancels_the_other_stages(build: Any, builder: Any, tmp_path: Path) -> None:
    builder.runner = runner = BarrierRunner(tmp_path, 2)
    text = "FROM scratch AS base\nCOPY a /a\nFROM base AS one\nRUN waits\nFROM base AS two\nRUN fail\nFROM base\n"
    text += "COPY --from=one /a /1\nCOPY --from=two /a /2"
    with pytest.raises(StepFailed, match=r"^Dockerfile:6: .* exited with code 7"):
        await build(text, {"a": "A"})
    assert runner.cancelled == 1
