"""A pod's tokens are cached and renewed before they expire; CSI drivers get their own."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.storage.csi.mounter import tokens_of
from knarr.control.kubelet.storage.projection import files_of
from knarr.control.kubelet.tokens import Tokens
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver


class Api:
    """Issues numbered tokens."""

    def __init__(self) -> None:
        self.issued = 0
        self.expires_at = 0

    async def create_token(self, namespace: str, account: str, request: TokenRequest) -> TokenRequest:
        if account == "nobody":
            raise errors.NotFound('serviceaccounts "nobody" not found')
        self.issued += 1
        response: TokenRequest = meta.copy_of(request)
        response.status.token = f"{account}-{self.issued}"
        response.status.expirationTimestamp.seconds = self.expires_at
        return response


def with_token(pod: Any, **spec: Any) -> Any:
    token = {"serviceAccountToken": {"path": "token", "expirationSeconds": 1000}}
    return pod(volumes=[{"name": "v", "projected": {"sources": [token]}}], **spec)


async def test_a_token_is_renewed_when_most_of_its_lifetime_has_passed(pod: Any) -> None:
    web = with_token(pod, serviceAccountName="robot")
    services = SimpleNamespace(client=Api())
    tokens = Tokens(services)  # type: ignore[arg-type]
    for at, expected in ((0.0, "robot-1"), (799.0, "robot-1"), (801.0, "robot-2"), (1.0, "robot-3")):  # set back
        services.now = lambda at=at: at
        (token,) = files_of(web, web.spec.volumes[0], Sources(tokens=await tokens.of(web)))
        assert token.content.decode() == expected


async def test_a_token_is_requested_again_until_the_clock_of_the_api_server_has_jumped_too(pod: Any) -> None:
    web = with_token(pod, serviceAccountName="robot")
    api = Api()
    tokens = Tokens(SimpleNamespace(client=api, now=lambda: 90_000.0))  # type: ignore[arg-type]
    for server_time, requests in ((5, 1), (90_000, 2), (90_000, 2)):
        api.expires_at = server_time + 1000
        await tokens.of(web)
        assert api.issued == requests


async def test_a_missing_service_account_is_reported(pod: Any) -> None:
    services = SimpleNamespace(client=Api(), now=lambda: 0.0)
    with pytest.raises(ConfigError, match='for service account "nobody": serviceaccounts "nobody" not found'):
        await Tokens(services).of(with_token(pod, serviceAccountName="nobody"))  # type: ignore[arg-type]


async def test_a_storage_driver_gets_a_token_for_each_audience(pod: Any) -> None:
    driver = CSIDriver(spec={"tokenRequests": [{"audience": "vault"}, {"audience": ""}]})
    tokens = await tokens_of(Api(), pod(serviceAccountName="robot"), driver)  # type: ignore[arg-type]
    (text,) = (value for key, value in tokens.items() if key == "csi.storage.k8s.io/serviceAccount.tokens")
    assert {audience: entry["token"] for audience, entry in json.loads(text).items()} == {
        "vault": "robot-1",
        "": "robot-2",
    }
