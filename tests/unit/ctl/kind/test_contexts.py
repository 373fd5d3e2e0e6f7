"""When ``kind create`` replaces a context that kind itself has written."""

import json

import pytest
from support.reservations import reserve_port

from knarr.ctl.admin.kind.contexts import check_replaceable
from knarr.ctl.lib.errors import CtlError


def test_a_foreign_context_is_replaced_only_if_its_server_refuses_connections(tmp_path):
    kubeconfig = tmp_path / "config"
    warnings = []
    with reserve_port() as server:
        cluster = {"server": f"https://127.0.0.1:{server.getsockname()[1]}"}
        kubeconfig.write_text(json.dumps({"clusters": [{"name": "kind-a", "cluster": cluster}]}))
        check_replaceable("a", str(kubeconfig), warnings.append)
        server.listen()
        check_replaceable("b", str(kubeconfig), warnings.append)
        with pytest.raises(CtlError, match="belongs to another cluster"):
            check_replaceable("a", str(kubeconfig), warnings.append)
    [warning] = warnings
    assert 'replacing the context "kind-a"' in warning
