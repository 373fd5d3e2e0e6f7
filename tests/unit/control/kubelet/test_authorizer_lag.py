"""A request is repeated only while Kubernetes' Node authorizer may not have seen the pod yet."""

import pytest

from knarr.control.client import errors
from knarr.control.kubelet import authorizer_lag

LAG = "secrets \"tls\" is forbidden: no relationship found between node 'a' and this object"


@pytest.mark.parametrize(("denials", "left"), [([LAG, LAG, "a policy denies it", LAG], 1), ([LAG] * 9, 5)])
async def test_retries_stop_at_another_denial_or_after_the_last_delay(monkeypatch, denials, left) -> None:
    monkeypatch.setattr(authorizer_lag, "DELAYS_S", (0, 0, 0))
    messages = iter(denials)

    async def request() -> None:
        raise errors.Forbidden(next(messages))

    with pytest.raises(errors.Forbidden):
        await authorizer_lag.when_authorized(request)
    assert len([*messages]) == left
