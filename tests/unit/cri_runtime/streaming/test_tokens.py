"""The tokens in the URLs of streams."""

from typing import Any

from knarr.cri_runtime.service.streaming import Tokens
from knarr.cri_runtime.service.streams.upgrade import Forward


async def _nowhere(port: int) -> Any:
    raise OSError


def test_a_token_expires_after_a_minute() -> None:
    now = [0.0]
    tokens = Tokens(lambda: now[0])
    target = Forward(_nowhere, ())
    old = tokens.add("exec", target)
    young = ""
    now[0] = 30.0
    young = tokens.add("exec", target)
    now[0] = 60.0
    assert tokens.take("exec", old) is None
    assert tokens.take("exec", young) is target
    assert tokens.take("exec", young) is None
