"""Service account tokens for a pod's projected volumes, renewed before they expire."""

import asyncio
from collections.abc import Iterator

from knarr.control.kubelet.decisions.env import TokenKey
from knarr.control.kubelet.shared_state import Services
from knarr.control.kubelet.storage.tokenrequests import request_token
from knarr.protos.k8s import core_v1_pb2 as core

RENEW_AFTER = 0.8
"""The fraction of a token's lifetime after which the token is renewed."""
AGE_S_MAX = 86400.0
SKEW_S = 300.0
"""The clock difference between the kubelet and the API server above which a new token is not cached, in seconds."""


def required_tokens(pod: core.Pod) -> Iterator[TokenKey]:
    """Yield the audience and lifetime of each service account token that the pod's volumes need."""
    for volume in pod.spec.volumes:
        for source in volume.volumeSource.projected.sources:
            if source.HasField("serviceAccountToken"):
                yield source.serviceAccountToken.audience, source.serviceAccountToken.expirationSeconds


class Tokens:
    """Caches and renews the service account tokens of one pod."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._held: dict[TokenKey, tuple[str, float, float]] = {}
        """The cached tokens, each as (token, time of the request, time at which to renew the token)."""
        self._lock = asyncio.Lock()  # containers are prepared in parallel

    async def of(self, pod: core.Pod) -> dict[TokenKey, str]:
        """Return the pod's service account tokens, renewing them as needed. Raises ConfigError if a request fails."""
        async with self._lock:
            for key in required_tokens(pod):
                _, requested_at, renew_at = self._held.get(key, ("", 0.0, 0.0))
                if not requested_at <= self._services.now() < renew_at:  # the clock may have been set back, too
                    self._held[key] = await self._request(pod, *key)
            return {key: token for key, (token, _, _) in self._held.items()}

    async def _request(self, pod: core.Pod, audience: str, lifetime_s: int) -> tuple[str, float, float]:
        requested_at = self._services.now()
        issued = await request_token(self._services.client, pod, audience, lifetime_s)
        expires_at = issued.status.expirationTimestamp.seconds
        if expires_at and abs(expires_at - issued.spec.expirationSeconds - requested_at) > SKEW_S:
            return issued.status.token, requested_at, requested_at  # the next refresh requests another
        return (
            issued.status.token,
            requested_at,
            requested_at + min(RENEW_AFTER * issued.spec.expirationSeconds, AGE_S_MAX),
        )
