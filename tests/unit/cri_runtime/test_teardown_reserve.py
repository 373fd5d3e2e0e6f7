"""The teardown has space even if other processes have used what ``ctl down`` released from the reserve."""

from types import SimpleNamespace

from knarr.cri_runtime import teardown
from knarr.storage import disk_reserve


async def test_the_teardown_releases_the_reserve_on_a_full_disk(tmp_path, monkeypatch):
    portion = tmp_path / disk_reserve.NAME / "0"
    portion.mkdir(parents=True)
    monkeypatch.setattr(disk_reserve, "_has_room", lambda directory, portions: False)
    monkeypatch.setattr(teardown.isolation(), "is_permitted", lambda: False)
    await teardown.teardown(SimpleNamespace(root=tmp_path))
    assert not portion.exists()
