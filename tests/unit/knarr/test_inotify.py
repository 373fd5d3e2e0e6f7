"""A directory is watched without a timer, and polled only if it cannot be watched."""

import asyncio
from pathlib import Path

from support.clocks import run_in_virtual_time

from knarr.processes.inotify import ENTRIES, DirectoryWatcher


def test_a_missing_directory_is_polled_and_an_existing_one_is_not(tmp_path: Path) -> None:
    async def run() -> None:
        now = asyncio.get_running_loop().time
        directory = tmp_path / "plugins"
        with DirectoryWatcher(ENTRIES, poll_s=1) as watcher:
            watcher.watch(directory)
            await watcher.changed()
            assert now() == 1
            directory.mkdir()
            watcher.watch(directory)
            for change in ((directory / "socket").touch, (directory / "socket").unlink, directory.rmdir):
                waiting = asyncio.create_task(watcher.changed())
                await asyncio.sleep(100)
                assert not waiting.done()
                change()
                changed_at = now()
                await waiting
                assert now() == changed_at

    run_in_virtual_time(run())
