"""The global flags decide whether a command may use its fast path."""

from unittest.mock import Mock

import pytest

from knarr.ctl.client.context import RUNTIME_VARIABLE, Context
from knarr.ctl.client.target_flags import override_runtime_variable
from knarr.ctl.kubectl.fastpath.client import server_of
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT


@pytest.mark.parametrize(
    ("flag", "is_fast"), [("--namespace=team", True), ("--state-dir=/nonexistent", True), ("--as=ann", False)]
)
def test_only_unsupported_flags_disable_it(flag: str, is_fast: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    read_config = Mock(return_value=None)
    monkeypatch.setattr("knarr.ctl.kubectl.fastpath.client.access_of", read_config)
    monkeypatch.delenv(RUNTIME_VARIABLE, raising=False)
    _, context, _ = read(ROOT, ["get", "pods", flag], Context)
    override_runtime_variable(context)

    server_of(context)

    assert read_config.called == is_fast
