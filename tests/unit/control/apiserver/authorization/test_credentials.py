"""Which certificates and tokens authenticate, and when they stop doing so.

Source: Kubernetes' references "Authenticating" and "Managing Service Accounts".
"""

import asyncio
import json
import time
from contextvars import Context
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from support.waiting import until_async
from support.watch_caches import NODE, feed_of, granting, make, put, remove

from knarr.concurrency.tasks import cancel_and_wait
from knarr.control.api import errors, meta
from knarr.control.api.admission.warnings import warnings_of
from knarr.control.api.security import jointokens
from knarr.control.api.security.nodecertificates import generate_key
from knarr.control.apiserver.auth.issuer import Issuer
from knarr.control.apiserver.auth.revocation import CONFIG_MAPS, require_not_revoked
from knarr.control.apiserver.background import token_secrets
from knarr.control.apiserver.identity import LOCAL, User, user_of
from knarr.control.apiserver.objects import account_tokens
from knarr.control.apiserver.rest.gateway import Gateway
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest, TokenReview

ACCOUNT = make("serviceaccounts", "a/robot")


class Registry(SimpleNamespace):
    """The verbs that tokens need, on the watch caches alone."""

    def __init__(self, *objects):
        super().__init__(feed=feed_of(*objects), signer=Issuer(generate_key()), admission=AsyncMock())

    async def get(self, kind, namespace, name):
        obj = self.feed.cache(kind).get(key_of(kind, namespace, name))
        if obj is None:
            raise errors.not_found(kind, name)
        return obj

    async def update(self, obj):
        put(self.feed, obj)

    async def delete(self, kind, namespace, name, options):
        obj = await self.get(kind, namespace, name)
        assert options.uid == obj.metadata.uid
        remove(self.feed, obj)

    async def token(self, user=LOCAL, pod="", uid="", **spec):
        if pod:
            spec["boundObjectRef"] = {"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid}
        return (await account_tokens.create_token(self, "a", "robot", TokenRequest(spec=spec), user)).status.token

    async def accepts(self, token):
        try:
            return await account_tokens.user_of_token(self, token)
        except errors.Unauthorized:
            return None


def pod(name="web", node="n1", account="robot", **metadata):
    token = "{projected: {sources: [{serviceAccountToken: {path: t}}]}}"
    return make(
        "pods",
        f"a/{name}",
        f"spec: {{nodeName: {node}, serviceAccountName: {account}, volumes: [{token}]}}",
        **metadata,
    )


def test_a_tls_client_without_a_certificate_is_not_the_local_administrator():
    with pytest.raises(errors.Unauthorized):
        user_of({"transport_security_type": [b"ssl"]})


@pytest.mark.parametrize(
    ("user", "is_revoked"),
    [
        (User("ann", valid_from_s=700), True),
        (User("ann", valid_from_s=701), False),
        (User("ann"), False),
        (User("bob", valid_from_s=0), False),
        (User("bob", asker=User("ann", valid_from_s=0)), True),
        (User("ann", ("system:masters",), valid_from_s=0), False),
    ],
)
def test_a_revocation_covers_the_certificates_issued_until_then(user, is_revoked):
    """A certificate is valid from 300 seconds before it was issued."""
    revocations = make("configmaps", "kube-system/knarr-revoked")
    revocations.data["users.json"] = json.dumps({"ann": 1000})
    if is_revoked:
        with pytest.raises(errors.Unauthorized):
            Context().run(require_not_revoked, user, feed_of(revocations))
    else:
        assert Context().run(require_not_revoked, user, feed_of(revocations)) is user


@pytest.mark.parametrize("text", [None, "", "{", "[]", "null", '{"bob": "now"}', '{"bob": true}', '{"a": {"bob": 1}}'])
def test_a_malformed_revocation_list_admits_only_the_certificates_of_administrators(text):
    revocations = make("configmaps", "kube-system/knarr-revoked")
    revocations.data.update({"misspelled": "{}"} if text is None else {"users.json": text})
    with pytest.raises(errors.Unauthorized, match="ctl edit configmap knarr-revoked"):
        Context().run(require_not_revoked, User("ann", valid_from_s=0), feed_of(revocations))
    assert Context().run(require_not_revoked, User("ann", ("system:masters",), valid_from_s=0), feed_of(revocations))


@pytest.mark.parametrize(
    ("name", "text", "is_warned"),
    [
        ("kube-system/knarr-revoked", '{"ann": 1,}', True),
        ("kube-system/knarr-revoked", '{"ann": 1}', False),
        ("kube-system/other", "{", False),
        ("default/knarr-revoked", "{", False),
    ],
)
def test_the_writer_of_a_malformed_revocation_list_is_warned(name, text, is_warned):
    edited = make("configmaps", name)
    edited.data["users.json"] = text
    for old in (None, make("configmaps", name)):
        assert ("ctl edit configmap" in "".join(warnings_of(CONFIG_MAPS, edited, old))) == is_warned


@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.parametrize("obj", [ACCOUNT, pod()], ids=["account", "pod"])
async def test_a_token_is_invalid_once_its_account_or_its_pod_is_deleted(obj, is_recreated):
    registry = Registry(ACCOUNT, pod())
    token = await registry.token(pod="web")
    user = await registry.accepts(token)
    assert user.name == "system:serviceaccount:a:robot"
    assert user.groups == ("system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated")
    remove(registry.feed, obj)
    if is_recreated:
        namesake = meta.copy_of(obj)
        namesake.metadata.uid = "another"
        put(registry.feed, namesake)
    assert not await registry.accepts(token)


async def test_a_token_is_valid_only_for_its_cluster_its_audience_and_its_lifetime(monkeypatch):
    registry = Registry(ACCOUNT)
    token = await registry.token(expirationSeconds=600)
    for_vault = await registry.token(audiences=["vault"])
    assert await registry.accepts(token)
    assert not await Registry(ACCOUNT).accepts(token)
    assert not await registry.accepts(for_vault)
    for audiences, expected in ((["vault"], True), (["bank"], False), ([], False)):
        review = TokenReview(spec={"token": for_vault, "audiences": audiences}, status={"authenticated": True})
        await account_tokens.review_token(registry, review)
        assert review.status.authenticated is expected
    later = time.time() + 601
    monkeypatch.setattr(account_tokens, "time", SimpleNamespace(time=lambda: later))
    assert not await registry.accepts(token)


async def test_a_token_is_bound_only_to_a_pod_of_its_account():
    registry = Registry(ACCOUNT, pod(), pod("other", account="boss"))
    with pytest.raises(errors.Forbidden):
        await registry.token(pod="other")
    with pytest.raises(errors.Conflict):
        await registry.token(pod="web", uid="earlier")


@pytest.mark.parametrize("spec", [{}, {"pod": "remote"}, {"pod": "mirror"}, {"pod": "web", "audiences": ["bank"]}])
async def test_a_node_gets_only_the_tokens_that_its_own_pods_mount(spec):
    mirror = pod("mirror", annotations={"kubernetes.io/config.mirror": "x"})
    audience = granting(NODE.name, "request-serviceaccounts-token-audience - vault")
    registry = Registry(ACCOUNT, pod(), pod("remote", "n2"), mirror, *audience)
    assert await registry.token(NODE, "web") and await registry.token(NODE, "web", audiences=["vault"])
    with pytest.raises(errors.Forbidden):
        await registry.token(NODE, **spec)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("token-secret", "f" * 16),
        ("token-id", "ghijkl"),
        ("expiration", "2001-01-01T00:00:00Z"),
        ("expiration", "tomorrow"),
        ("usage-bootstrap-authentication", "false"),
        ("type", "Opaque"),
        ("namespace", "default"),
    ],
)
async def test_a_join_token_must_match_a_valid_secret_and_gets_only_the_groups_of_bootstrappers(key, value):
    token = jointokens.Token("abcdef", "0" * 16)
    secret = jointokens.to_secret(token, None)
    secret.data["auth-extra-groups"] = b"system:masters,system:bootstrappers:edge"
    user = await Registry(secret).accepts(str(token))
    assert user.groups == ("system:bootstrappers", "system:bootstrappers:edge", "system:authenticated")
    if key in ("type", "namespace"):
        setattr(secret if key == "type" else secret.metadata, key, value)
    else:
        secret.data[key] = value.encode()
    assert not await Registry(secret).accepts(str(token))


def token_secret(account="robot", uid=""):
    annotations = {token_secrets.ACCOUNT_NAME: account, token_secrets.ACCOUNT_UID: uid}
    return make("secrets", "a/token", "type: kubernetes.io/service-account-token", annotations=annotations)


@pytest.mark.parametrize("change", ["deleted", "deleting", "replaced", "emptied"])
async def test_the_token_of_a_secret_is_valid_while_that_secret_holds_it(change):
    registry = Registry(ACCOUNT, token_secret())
    await token_secrets._reconcile(registry, token_secret(), "CA")
    secret = await registry.get(account_tokens.SECRETS, "a", "token")
    token = secret.data["token"].decode()
    assert await registry.accepts(token)
    match change:
        case "deleted":
            remove(registry.feed, secret)
        case "deleting":
            secret.metadata.deletionTimestamp.seconds = 1
        case "replaced":
            secret.metadata.uid = "another"
        case "emptied":
            secret.data["token"] = b""
    assert not await registry.accepts(token)


@pytest.mark.parametrize(
    ("account", "uid", "is_kept"), [("robot", "uid-robot", True), ("robot", "earlier", False), ("gone", "", False)]
)
async def test_a_token_secret_is_deleted_only_if_its_account_is_gone(account, uid, is_kept):
    registry = Registry(ACCOUNT, token_secret(account, uid))
    await token_secrets._reconcile(registry, token_secret(account, uid), "CA")
    assert len(registry.feed.cache(account_tokens.SECRETS)) == is_kept


async def test_other_types_of_secrets_are_not_deleted_with_an_account():
    registry = Registry(
        make("secrets", "a/password", annotations={token_secrets.ACCOUNT_NAME: "gone"}), token_secret("gone")
    )
    secrets = registry.feed.cache(account_tokens.SECRETS)
    running = asyncio.create_task(token_secrets.run_token_secrets(registry, lambda: "CA"))
    await until_async(lambda: secrets.get("/registry/secrets/a/token") is None, "the deletion of the token")
    await cancel_and_wait(running)
    assert len(secrets) == 1


async def test_a_client_that_has_disconnected_is_not_the_local_administrator():
    gateway = SimpleNamespace(_authenticate=None)
    without_tls = SimpleNamespace(transport=asyncio.Transport())
    assert await Gateway._caller(gateway, without_tls) == LOCAL
    with pytest.raises(errors.Unauthorized):
        await Gateway._caller(gateway, SimpleNamespace(transport=None))
