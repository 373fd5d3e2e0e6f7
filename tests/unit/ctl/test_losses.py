"""A cluster that has lost keys, objects or its config does not get new ones silently."""

from pathlib import Path

import pytest

from knarr.ctl.admin import down
from knarr.ctl.admin.up import write_configs
from knarr.ctl.lib.directories import remove_tree
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.encryption import write_encryption
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.losses import check_backup_keys, loss_warnings
from knarr.ctl.local.state.pki import ensure_key, ensure_pki, issue_user
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings

SETTINGS = Settings("a", "127.0.0.1", tokens=True, encrypt=True)


@pytest.fixture
def layout(tmp_path: Path) -> Layout:
    """The files of a cluster that has been up."""
    layout = Layout(tmp_path / "state")
    (layout.state_dir / "store/member").mkdir(parents=True)
    write_settings(layout, SETTINGS)
    assert loss_warnings(layout) == []
    ensure_pki(layout.pki, SETTINGS)
    ensure_key(layout.signing_key)
    write_encryption(layout.encryption, True)
    write_configs(LocalCluster(layout, SETTINGS))
    assert loss_warnings(layout) == []
    return layout


@pytest.mark.parametrize(
    "name", ["pki/ca.key", "pki/store-ca.key", "pki/service-account.key", "pki/encryption.json", "store"]
)
def test_a_start_warns_about_each_loss(layout: Layout, name: str) -> None:
    remove_tree(layout.state_dir / name)
    (warning,) = loss_warnings(layout)
    assert warning.startswith(f"warning: {layout.state_dir / name} ")


def test_a_backup_warns_if_it_cannot_decrypt_its_secrets(layout: Layout, capsys: pytest.CaptureFixture[str]) -> None:
    layout.encryption.unlink()
    check_backup_keys(layout, SETTINGS, "the backup")
    assert "secrets that were encrypted cannot be read" in capsys.readouterr().err


def test_a_new_user_does_not_replace_a_damaged_ca(layout: Layout) -> None:
    (layout.pki / "ca.crt").write_text("damaged")
    key = (layout.pki / "ca.key").read_bytes()
    with pytest.raises(OSError, match="is missing or damaged"):
        issue_user(layout.pki, "user-ada", "ada", "developers")
    assert (layout.pki / "ca.key").read_bytes() == key


def test_a_damaged_config_is_replaced_with_a_warning(layout: Layout, capsys: pytest.CaptureFixture[str]) -> None:
    layout.config.write_text('{"contexts": [')
    write_configs(LocalCluster(layout, SETTINGS))
    assert "commands now run as the administrator" in capsys.readouterr().err


def test_the_remains_of_an_interrupted_purge_do_not_start(layout: Layout, monkeypatch: pytest.MonkeyPatch) -> None:
    def remove_until_interrupted(path: Path) -> None:
        remove_tree(path)
        if path == layout.pki:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(down, "remove_tree", remove_until_interrupted)
        down.purge_state(layout)
    with pytest.raises(LocalClusterError, match="'ctl down --purge' was interrupted"):
        down.finish_interrupted_stop(layout, print)
    assert down.purge_state(layout) == []
