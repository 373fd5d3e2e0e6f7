"""Populate Secrets of type ``kubernetes.io/service-account-token``, and delete those whose ServiceAccount is gone."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from knarr.concurrency.tasks import race
from knarr.control.api import errors, meta
from knarr.control.api.security.ca_certificates import covers
from knarr.control.apiserver.admission.service_account import CA_KEY
from knarr.control.apiserver.objects.account_tokens import ACCOUNTS, SECRETS, token_for_secret
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.writer import DeleteOptions
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.core_v1_pb2 import Secret

log = logging.getLogger(__name__)

TYPE = "kubernetes.io/service-account-token"
ACCOUNT_NAME = "kubernetes.io/service-account.name"
ACCOUNT_UID = "kubernetes.io/service-account.uid"
RESYNC_S = 300.0
RETRY_S = 5.0
PAUSE_S = 0.2


async def run_token_secrets(registry: Registry, read_ca: Callable[[], str]) -> None:
    """Reconcile the token Secrets until canceled. ``read_ca`` returns the CA's current PEM."""
    caches = [registry.feed.cache(kind) for kind in (SECRETS, ACCOUNTS)]
    while True:
        seen = [cache.changes for cache in caches]
        secrets = [item.obj for item in caches[0].items(SECRETS.registry_prefix) if item.obj.type == TYPE]
        timeout_s = RESYNC_S
        for secret in secrets:
            try:
                with suppress(errors.NotFound, errors.Conflict):  # the Secret has changed, which starts another round
                    await _reconcile(registry, secret, read_ca())
            except errors.ApiError as err:
                log.warning("cannot update a token Secret", extra={"secret": meta.key(secret), "cause": err.message})
                timeout_s = RETRY_S
        await asyncio.sleep(PAUSE_S)  # one round serves a burst of changes
        changes = [cache.changed(since) for cache, since in zip(caches, seen, strict=True)]
        await race(*changes, asyncio.sleep(timeout_s))


async def _reconcile(registry: Registry, secret: Secret, ca: str) -> None:
    if meta.is_deleting(secret):
        return
    namespace = secret.metadata.namespace
    annotations = secret.metadata.annotations
    name = annotations.get(ACCOUNT_NAME, "")
    uid = annotations.get(ACCOUNT_UID, "")
    # One watch feeds all caches in order, so an account that is older than the Secret is in its cache.
    account = registry.feed.cache(ACCOUNTS).get(key_of(ACCOUNTS, namespace, name))
    if account is None or uid not in ("", account.metadata.uid):
        unchanged = DeleteOptions(uid=secret.metadata.uid, resource_version=secret.metadata.resourceVersion)
        await registry.delete(SECRETS, namespace, secret.metadata.name, unchanged)
        return
    desired: Secret = meta.copy_of(secret)
    desired.metadata.annotations[ACCOUNT_UID] = account.metadata.uid
    if not secret.data.get("token"):
        desired.data["token"] = token_for_secret(registry, account, secret).encode()
    if not secret.data.get("namespace"):
        desired.data["namespace"] = namespace.encode()
    published = secret.data.get(CA_KEY, b"").decode(errors="replace")
    if published != ca and not covers(published, ca):
        desired.data[CA_KEY] = ca.encode()
    if desired != secret:
        await registry.update(desired)
