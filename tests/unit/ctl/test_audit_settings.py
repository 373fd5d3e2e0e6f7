"""The flags of ``ctl up`` for the audit log."""

from pathlib import Path

import pytest

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import apiserver
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.options import policy_text
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings


@pytest.mark.parametrize(("text", "message"), [(None, "cannot read"), ("", "empty"), ("a: [", "not a valid audit")])
def test_an_unusable_policy_is_refused(tmp_path: Path, text: str | None, message: str) -> None:
    if text is not None:
        (tmp_path / "policy").write_text(text)
    with pytest.raises(ValueError, match=message):
        policy_text(str(tmp_path / "policy"))


def test_a_policy_enables_a_bounded_log_and_a_change_is_noticed(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, Settings("a", "127.0.0.1", log_files=1))
    settings = resolve_settings(layout, audit_policy="one")
    flags = {*apiserver(LocalCluster(layout, settings)).argv}
    assert {f"--audit-log-path={tmp_path}/logs/audit.log", "--audit-log-maxsize=10", "--audit-log-maxbackup=1"} < flags
    assert flags != {*apiserver(LocalCluster(layout, resolve_settings(layout, audit_policy="two"))).argv}
    write_settings(layout, settings)
    layout.run.mkdir()
    layout.pid_file("apiserver").touch()
    with pytest.raises(LocalClusterError, match="take the cluster down first"):
        resolve_settings(layout, audit=False)
