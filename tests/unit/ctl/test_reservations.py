"""The table of networks that the clusters of a host have reserved."""

from ctl.local.state import reservations


def test_releasing_the_last_network_keeps_the_directory_that_labs_mount_on(tmp_path, monkeypatch):
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    settings = tmp_path / "up.json"
    settings.write_text("{}")
    reservations.reserve("knarr7", settings)
    assert reservations.is_reserved("knarr7")
    inode = reservations.TABLE.stat().st_ino

    reservations.release(settings)

    assert not reservations.is_reserved("knarr7")
    assert reservations.TABLE.stat().st_ino == inode
