"""When ``kind create`` replaces a context that kind itself has written."""

import json
from unittest.mock import MagicMock

import pytest
from support.reservations import reserve_port

from knarr.ctl.client.cluster_kubeconfig import extension
from knarr.ctl.kind.contexts import check_replaceable, foreign_server
from knarr.ctl.lib.errors import CtlError


def test_a_foreign_context_is_replaced_only_if_its_server_refuses_connections(tmp_path):
    kubeconfig = tmp_path / "config"
    warnings = []
    with reserve_port() as server:
        cluster = {"server": f"https://127.0.0.1:{server.getsockname()[1]}"}
        kubeconfig.write_text(json.dumps({"clusters": [{"name": "kind-a", "cluster": cluster}]}))
        check_replaceable("kind-a", str(kubeconfig), warnings.append)
        server.listen()
        check_replaceable("kind-b", str(kubeconfig), warnings.append)
        with pytest.raises(CtlError, match="belongs to another cluster"):
            check_replaceable("kind-a", str(kubeconfig), warnings.append)
    [warning] = warnings
    assert 'replacing the context "kind-a"' in warning


@pytest.mark.parametrize(
    ("host", "error", "probed"),
    [("remote.test", ConnectionRefusedError, []), ("localhost", PermissionError, [("localhost", 443)])],
)
def test_a_context_stays_if_its_server_is_remote_or_cannot_be_probed(tmp_path, monkeypatch, host, error, probed):
    monkeypatch.setattr("socket.create_connection", connect := MagicMock(side_effect=error))
    (tmp_path / "config").write_text(
        json.dumps({"clusters": [{"name": "kind-a", "cluster": {"server": f"https://{host}"}}]})
    )
    with pytest.raises(CtlError, match="belongs to another cluster"):
        check_replaceable("kind-a", str(tmp_path / "config"), print)
    assert [call.args[0] for call in connect.mock_calls] == probed


def test_a_context_of_knarr_is_not_foreign(tmp_path):
    cluster = {"server": "https://127.0.0.1:1", "extensions": extension("", tmp_path)}
    assert foreign_server({"clusters": [{"name": "kind-a", "cluster": cluster}]}, "kind-a") == ""
