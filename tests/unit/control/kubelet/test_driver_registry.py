"""The registration of CSI and DRA drivers."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from knarr.control.kubelet.storage.csi.plugins import DEVICE_PLUGIN, Driver, Plugins


async def test_storage_and_device_drivers_with_the_same_name_are_forgotten_separately(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "driver.example.com"
    plugins = Plugins(Mock(), "node", tmp_path)
    monkeypatch.setattr(plugins, "_update_csi_node", AsyncMock())
    plugins.drivers[name] = Driver(name, "csi.sock", "node", stages=False)
    plugins.device_drivers[name] = "dra.sock"
    plugins._known = {tmp_path / "csi": (1, name), tmp_path / "dra": (2, f"{DEVICE_PLUGIN} {name}")}

    await plugins._forget(tmp_path / "csi")
    assert (plugins.drivers, plugins.device_drivers) == ({}, {name: "dra.sock"})
    await plugins._forget(tmp_path / "dra")
    assert plugins.device_drivers == {}
