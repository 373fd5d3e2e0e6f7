"""Stats of a container whose files take a long time to count."""

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until_async

from knarr.cri_runtime.pod import layer_usage as module
from knarr.cri_runtime.pod.layer_usage import LayerUsage
from knarr.cri_runtime.pod.records import ContainerRecord
from knarr.cri_runtime.pod.state import Container
from knarr.cri_runtime.pod.stats import Stats
from knarr.protos.cri import runtime_pb2 as cri


class Node:
    """The part of the runtime state that stats use."""

    root = Path("/r")
    cgroups: Any = type("None", (), {"usage": lambda self, path: None})()

    def container_home(self, container_id: str) -> Path:
        return self.root / container_id


async def test_a_stats_call_does_not_wait_for_a_million_files(monkeypatch: pytest.MonkeyPatch) -> None:
    release = threading.Event()
    scans = []

    def count(path: Path) -> tuple[int, int]:
        scans.append(path)
        release.wait(60)
        return 4096, 7

    monkeypatch.setattr(module, "disk_usage", count)
    monkeypatch.setattr(module, "TIMEOUT_S", 0.01)
    config = cri.ContainerConfig(metadata=cri.ContainerMetadata(name="c"))
    record = ContainerRecord(*("c", "s", config.SerializeToString(), "i", "i", 1, "/g", "", 0, 0, (), 15, b""))
    container, layers = Container(record), LayerUsage(Node())  # type: ignore[arg-type]
    stats = Stats(Node(), layers)  # type: ignore[arg-type]
    try:
        first = await asyncio.gather(*(stats.container(container) for _ in range(5)))
        assert not any(sample.HasField("writable_layer") for sample in first)
        assert len(await until_async(lambda: scans, "the thread to start")) == 1
        release.set()
        assert container.pending_measurement is not None
        await asyncio.wait({container.pending_measurement}, timeout=60)
        layer = (await stats.container(container)).writable_layer
        assert (layer.used_bytes.value, layer.inodes_used.value) == (4096, 7) and layer.timestamp > 0
    finally:
        release.set()
        layers.close()
