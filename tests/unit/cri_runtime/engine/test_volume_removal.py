"""In a test run, a volume is gone at once, and its files are deleted in the background."""

import asyncio
from unittest.mock import Mock

import pytest

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.volumes import DATA, Volumes


@pytest.mark.parametrize("is_test_run", [False, True])
async def test_only_the_removed_volumes_files_are_deleted(tmp_path, is_test_run):
    for name in ("kept", "removed"):
        (tmp_path / name / DATA).mkdir(parents=True)
    async with TaskSet() as tasks:
        volumes = Volumes(tmp_path, {}, Mock(), tasks if is_test_run else None)
        await volumes.remove("removed")
        assert [volume.name for volume in volumes.all()] == ["kept"]
        assert len(tasks) == is_test_run
        await asyncio.gather(*tasks)
        assert [path.name for path in tmp_path.iterdir()] == ["kept"]
