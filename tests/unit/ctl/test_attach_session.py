"""A container may exit before the client has attached to it."""

from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.control.client import errors
from knarr.ctl.kubectl.containers import attach_session
from knarr.ctl.lib.errors import CtlError


class Server:
    """Serves one pod, whose containers have logged "all"."""

    def __init__(self, pod: Any) -> None:
        self.pod = pod

    async def list(self, *_: Any, **__: Any) -> Any:
        return SimpleNamespace(items=[self.pod], resource_version="1")

    async def get(self, *_: Any, **__: Any) -> Any:
        return self.pod

    async def log(self, _: Any) -> AsyncIterator[Any]:
        yield SimpleNamespace(data=b"all\n")


@pytest.mark.parametrize("refusal", [errors.BadRequest("it is not running"), CtlError("it is EXITED, not RUNNING")])
async def test_the_log_is_printed_if_the_container_has_already_exited(
    make_pod: Callable[..., Any], refusal: Exception, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """The API server rejects the attach request or, if its status is stale, the node does."""

    async def refuse(*_: Any) -> int:
        raise refusal

    monkeypatch.setattr(attach_session, "attach_to", refuse)
    terminated = "{name: tools, state: {terminated: {exitCode: 3}}}"
    server: Any = Server(make_pod(f"{{ephemeralContainerStatuses: [{terminated}]}}"))
    assert await attach_session.attach_or_print_log(server, server.pod, "tools", stdin=True, tty=False) == 3
    assert capfd.readouterr().out == "all\n"
