"""Only one engine at a time serves a runtime from a state directory."""

import asyncio
import fcntl
from unittest.mock import Mock

import pytest

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine import __main__ as engine
from knarr.cri_runtime.engine import own_socket


@pytest.mark.parametrize(("change", "outcome"), [("", "listens"), ("delete", "deleted"), ("replace", "deleted")])
async def test_a_waiting_engine_starts_only_if_its_lock_file_is_still_there(tmp_path, monkeypatch, change, outcome):
    monkeypatch.setattr(engine, "listen", Mock(side_effect=OSError("it listens")))
    args = engine.parser().parse_args([f"--runtime=unix://{tmp_path}/cri.sock", f"--state-dir={tmp_path}"])
    path = own_socket(args.runtime, tmp_path).with_suffix(".lock")
    async with TaskSet() as tasks:
        with path.open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            waiting = tasks.submit(engine._serve(args))
            await asyncio.sleep(0)
            assert not waiting.done()
            if change:
                path.unlink()
            if change == "replace":
                path.touch()
        with pytest.raises(OSError) as error:
            await waiting
    assert outcome in str(error.value).split()
    assert path.exists() == (change != "delete")
