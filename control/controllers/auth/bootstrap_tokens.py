"""The bootstrap token controller: signs the public ``cluster-info`` with each token, and deletes expired tokens.

A joining node has only a token. The signature lets it authenticate the cluster that issued the token.
"""

import logging

from knarr.control.api import meta
from knarr.control.api.security import jointokens
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)


class JoinTokenController(Controller):
    """Signs the ``cluster-info`` ConfigMap with every bootstrap token, and deletes expired tokens."""

    name = "join-token"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._secrets = env.informer(core.Secret)
        self._infos = env.informer(core.ConfigMap)
        self._secrets.add_handler(self._on_change)
        self._infos.add_handler(self._on_change)

    def _on_change(self, old: core.Secret | core.ConfigMap | None, new: core.Secret | core.ConfigMap | None) -> None:
        obj = new if new is not None else old
        if obj is not None and (getattr(obj, "type", "") == jointokens.TYPE or _is_info(obj)):
            self.queue.add("tokens")

    async def sync(self, key: str) -> None:
        """Delete expired tokens and update the signatures. Requeue for when the next token expires."""
        now = self.env.now()
        secrets = [
            secret
            for secret in self.env.in_namespace(core.Secret, jointokens.NAMESPACE)
            if secret.type == jointokens.TYPE
        ]
        for secret in secrets:
            expiry = jointokens.expires_at(secret)
            if expiry is not None and expiry <= now:
                await self._delete(secret)
            elif expiry is not None:
                self.queue.add_after("tokens", expiry - now)
        tokens = [token for secret in secrets if (token := jointokens.token_of(secret, "signing", now))]
        info = self._infos.get(f"{jointokens.INFO_NAMESPACE}/{jointokens.INFO}")
        if info is not None:
            await self._sign(info, tokens)

    async def _delete(self, secret: core.Secret) -> None:
        version = secret.metadata.resourceVersion  # the token may have been extended since it was cached
        try:
            await self.client.delete(core.Secret, secret.metadata.name, jointokens.NAMESPACE, resource_version=version)
            log.info("deleted an expired join token", extra={"secret": secret.metadata.name})
        except errors.NotFound:
            return

    async def _sign(self, info: core.ConfigMap, tokens: list[jointokens.Token]) -> None:
        text = info.data.get(jointokens.KUBECONFIG, "")
        others = {key: value for key, value in info.data.items() if not key.startswith(jointokens.SIGNATURE)}
        desired = {**others, **{jointokens.SIGNATURE + token.id: jointokens.sign(text, token) for token in tokens}}
        if dict(info.data) != desired:
            changed: core.ConfigMap = meta.copy_of(info)
            changed.data.clear()
            changed.data.update(desired)
            await self.client.update(changed)


def _is_info(obj: core.Secret | core.ConfigMap) -> bool:
    return (obj.metadata.namespace, obj.metadata.name) == (jointokens.INFO_NAMESPACE, jointokens.INFO)
