"""``ctl get --watch`` looks for an object in the same namespace as ``ctl get``."""

from unittest.mock import AsyncMock, Mock

import pytest

from knarr.control.api.kinds import by_name
from knarr.control.client import errors
from knarr.ctl.client.objects.resources import Request
from knarr.ctl.kubectl.read.get import _follow


@pytest.mark.parametrize(("in_manifest", "expected"), [("team", "team"), ("", "default")])
async def test_the_namespace_of_a_manifest_takes_precedence(in_manifest: str, expected: str) -> None:
    client = Mock(list=AsyncMock(return_value=Mock(items=[])))
    request = Request(by_name("pods"), ("web",), in_manifest)

    with pytest.raises(errors.NotFound):
        await _follow(client, request, Mock(namespace="default", label_columns=()), only_changes=False)

    assert client.list.call_args.args[1] == expected
