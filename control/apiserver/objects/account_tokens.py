"""Service account tokens: JWTs with which programs authenticate, valid while their account and pod exist.

Source: Kubernetes' reference "Managing Service Accounts", bound service account tokens.
"""

import hmac
import time
import uuid
from collections.abc import Collection
from typing import Any

from knarr.control.api import errors, meta
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.staticpods import is_mirror
from knarr.control.api.security import jointokens, renewaltokens
from knarr.control.apiserver.admission import service_account
from knarr.control.apiserver.admission.noderestriction import audiences_for
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.auth.rbac import ACCOUNT
from knarr.control.apiserver.auth.renewal import user_of_renewal_token
from knarr.control.apiserver.identity import AUTHENTICATED, User, account_groups
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.control.apiserver.store.storage import key_of
from knarr.formats import jwt
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.authentication_v1_pb2 import BoundObjectReference, TokenRequest, TokenReview

SECRETS = by_name("secrets")
ACCOUNTS = by_name("serviceaccounts")
PODS = by_name("pods")
NODES = by_name("nodes")
EXTRA = "authentication.kubernetes.io/"
"""Prefix of the keys in a user's ``extra`` attributes."""
LIFETIME_S = 3600
LIFETIME_S_MIN = 600
LIFETIME_S_MAX = 1 << 32
EXTENDED_LIFETIME_S = 365 * 86400
"""The actual lifetime of a pod's default token. It is extended because some programs never reload the token."""


async def create_token(
    registry: Registry, namespace: str, name: str, request: TokenRequest, user: User
) -> TokenRequest:
    """Return ``request`` with a token for service account ``name``. Raises NotFound, Invalid, Conflict, Forbidden."""
    if registry.signer is None:
        raise errors.NotImplementedYet("this apiserver cannot sign tokens: set --service-account-signing-key-file")
    response: TokenRequest = meta.copy_of(request)
    response.metadata.namespace = namespace
    if not response.spec.HasField("expirationSeconds"):
        response.spec.expirationSeconds = LIFETIME_S
    await registry.admission.review(Request("create", ACCOUNTS, namespace, name, user, response, None, "token"))
    spec = response.spec
    if not LIFETIME_S_MIN <= spec.expirationSeconds <= LIFETIME_S_MAX:
        message = f"Invalid value: {spec.expirationSeconds}: must be between {LIFETIME_S_MIN} and {LIFETIME_S_MAX}"
        raise errors.invalid(ACCOUNTS, name, [errors.Cause("FieldValueInvalid", message, "spec.expirationSeconds")])
    if spec.attestations:
        message = "Forbidden: knarr issues no tokens for admission webhooks; remove the attestations"
        raise errors.invalid(ACCOUNTS, name, [errors.Cause("FieldValueForbidden", message, "spec.attestations")])
    if not spec.audiences:
        spec.audiences.extend(registry.signer.audiences)
    account = await registry.get(ACCOUNTS, namespace, name)
    bound: dict[str, Any] = {"namespace": namespace, "serviceaccount": _reference(account)}
    pod = await _bound_pod(registry, account, spec.boundObjectRef) if spec.HasField("boundObjectRef") else None
    if pod is not None:
        bound["pod"] = _reference(pod)
        node = registry.feed.cache(NODES).get(key_of(NODES, "", pod.spec.nodeName))
        if node is not None:
            bound["node"] = _reference(node)
    if user.node:
        _check_node(registry, user, account, pod, request)
    now = int(time.time())
    lifetime_s = spec.expirationSeconds
    if (
        pod is not None
        and lifetime_s == service_account.TOKEN_LIFETIME_S
        and set(spec.audiences) <= set(registry.signer.audiences)
    ):
        bound["warnafter"], lifetime_s = (
            now + lifetime_s,
            EXTENDED_LIFETIME_S,
        )  # the response still names the requested lifetime
    claims = {
        "aud": list(spec.audiences),
        "exp": now + lifetime_s,
        "iat": now,
        "iss": registry.signer.url,
        "jti": str(uuid.uuid4()),
        "kubernetes.io": bound,
        "sub": ACCOUNT.format(account.metadata),
    }
    response.metadata.name, response.metadata.namespace = name, namespace
    response.metadata.creationTimestamp.seconds = now
    response.status.token = jwt.encode(claims, registry.signer)
    response.status.expirationTimestamp.seconds = now + spec.expirationSeconds
    return response


def token_for_secret(registry: Registry, account: core.ServiceAccount, secret: core.Secret) -> str:
    """Sign a long-lived token that stays valid as long as it is stored in ``secret``. Requires a signing key."""
    assert registry.signer is not None
    bound = {"namespace": account.metadata.namespace, "serviceaccount": _reference(account)}
    now = int(time.time())
    claims = {
        "aud": [*registry.signer.audiences],
        "exp": now + LIFETIME_S_MAX,
        "iat": now,
        "iss": registry.signer.url,
        "jti": str(uuid.uuid4()),
        "kubernetes.io": {**bound, "secret": _reference(secret)},
        "sub": ACCOUNT.format(account.metadata),
    }
    return jwt.encode(claims, registry.signer)


def _check_node(
    registry: Registry, user: User, account: core.ServiceAccount, pod: core.Pod | None, request: TokenRequest
) -> None:
    """Raise Forbidden unless the pod runs on the requesting node, and the pod or RBAC permits each token audience."""
    metadata = account.metadata
    if pod is None or pod.spec.nodeName != user.node or is_mirror(pod):
        raise errors.forbidden(ACCOUNTS, metadata.name, "a node may only request tokens for pods that run on it")
    for audience in set(request.spec.audiences or [""]) - audiences_for(pod, registry.feed):
        attributes = Attributes(
            "request-serviceaccounts-token-audience", audience, "", metadata.namespace, metadata.name
        )
        if not is_allowed(user, attributes, registry.feed):
            raise errors.forbidden(ACCOUNTS, metadata.name, f'the pod mounts no token for the audience "{audience}"')


def _reference(obj: ApiObject) -> dict[str, str]:
    return {"name": obj.metadata.name, "uid": obj.metadata.uid}


async def _bound_pod(registry: Registry, account: core.ServiceAccount, reference: BoundObjectReference) -> core.Pod:
    """Fetch the pod that a token will be bound to, and check that the pod runs as ``account``."""
    name = account.metadata.name
    if (reference.apiVersion, reference.kind) != ("v1", "Pod"):
        message = f'Unsupported value: "{reference.kind}": supported values: "Pod"'
        cause = errors.Cause("FieldValueNotSupported", message, "spec.boundObjectRef.kind")
        raise errors.invalid(ACCOUNTS, name, [cause])
    pod: core.Pod = await registry.get(PODS, account.metadata.namespace, reference.name)
    if reference.uid and reference.uid != pod.metadata.uid:
        raise errors.conflict(PODS, reference.name, f"the UID in the reference ({reference.uid}) is another pod's")
    if pod.spec.serviceAccountName != name:
        raise errors.forbidden(ACCOUNTS, name, f"pod {pod.metadata.name} runs as another service account")
    return pod


async def user_of_token(registry: Registry, token: str) -> User:
    """Authenticate a service account token, bootstrap token or node renewal token. Raises Unauthorized."""
    if (bootstrap_token := jointokens.parse(token)) is not None:
        return _bootstrap_user(registry, bootstrap_token)
    if token.startswith(renewaltokens.PREFIX):
        return user_of_renewal_token(token, registry.client_ca, registry.feed)
    return _user(await _claims(registry, token, _own_audiences(registry)))


def _bootstrap_user(registry: Registry, token: jointokens.Token) -> User:
    """Authenticate a bootstrap token and return its user. Raises Unauthorized."""
    secret = registry.feed.cache(SECRETS).get(key_of(SECRETS, jointokens.NAMESPACE, jointokens.PREFIX + token.id))
    stored = jointokens.token_of(secret, "authentication", time.time()) if secret is not None else None
    if secret is None or stored is None or not hmac.compare_digest(stored.secret, token.secret):
        raise errors.Unauthorized("Unauthorized")
    return User(f"system:bootstrap:{token.id}", (*jointokens.groups_of(secret), AUTHENTICATED))


async def review_token(registry: Registry, review: TokenReview) -> None:
    """Authenticate the token of ``review``, and write the result to its status. Raises BadRequest without a token."""
    if not review.spec.token:
        raise errors.BadRequest("token is required for TokenReview in authentication")
    audiences = review.spec.audiences or _own_audiences(registry)
    review.ClearField("status")
    try:
        claims = await _claims(registry, review.spec.token, audiences)
    except errors.Unauthorized:
        review.status.error = "the token is invalid, has expired, is for another audience, or its account is gone"
        return
    review.status.authenticated = True
    review.status.user.CopyFrom(_user(claims).info())
    review.status.audiences.extend(audience for audience in audiences if audience in claims["aud"])


def _own_audiences(registry: Registry) -> tuple[str, ...]:
    return registry.signer.audiences if registry.signer is not None else ()


async def _claims(registry: Registry, token: str, audiences: Collection[str]) -> dict[str, Any]:
    """Verify that a token is valid for one of ``audiences``, and return its JWT claims. Raises Unauthorized."""
    claims = jwt.decode(token, registry.signer, time.time()) if registry.signer is not None else None
    if claims is None or set(audiences).isdisjoint(claims["aud"]):
        raise errors.Unauthorized("Unauthorized")
    bound = claims["kubernetes.io"]
    for kind, word in ((ACCOUNTS, "serviceaccount"), (PODS, "pod")):
        if word in bound and not await _exists(registry, kind, bound["namespace"], **bound[word]):
            raise errors.Unauthorized("Unauthorized")
    if "secret" in bound and not await _secret_holds(registry, bound["namespace"], token, **bound["secret"]):
        raise errors.Unauthorized("Unauthorized")
    return claims


async def _secret_holds(registry: Registry, namespace: str, token: str, name: str, uid: str) -> bool:
    """Return whether the Secret still contains the token, checking the cache first and then the store."""

    def holds(secret: core.Secret | None) -> bool:
        if secret is None or secret.metadata.uid != uid or meta.is_deleting(secret):
            return False
        return hmac.compare_digest(secret.data.get("token", b""), token.encode())

    try:
        cached = registry.feed.cache(SECRETS).get(key_of(SECRETS, namespace, name))
        return holds(cached) or holds(await registry.get(SECRETS, namespace, name))
    except errors.NotFound:
        return False


def _user(claims: dict[str, Any]) -> User:
    bound = claims["kubernetes.io"]
    extra = {
        f"{word}-{part}": bound[word][part] for word in ("pod", "node") if word in bound for part in ("name", "uid")
    }
    if "jti" in claims:  # tokens of older versions have none
        extra["credential-id"] = f"JTI={claims['jti']}"
    groups = (*account_groups(bound["namespace"]), AUTHENTICATED)
    extras = {EXTRA + name: (value,) for name, value in extra.items()}
    return User(claims["sub"], groups, uid=bound["serviceaccount"]["uid"], extra=extras)


async def _exists(registry: Registry, kind: Kind, namespace: str, name: str, uid: str) -> bool:
    """Whether the object with this uid still exists. Read the store if the cache does not have it yet."""
    cached = registry.feed.cache(kind).get(key_of(kind, namespace, name))
    if cached is not None and cached.metadata.uid == uid:
        return True
    try:
        return bool((await registry.get(kind, namespace, name)).metadata.uid == uid)
    except errors.NotFound:
        return False
