"""Rejects users whose certificate is revoked (``ctl certificate revoke``), even during a watch."""

from contextvars import ContextVar

from knarr.control.api.errors import CERTIFICATE_REVOKED, Cause, Details, Unauthorized
from knarr.control.api.kinds import by_name
from knarr.control.api.security import revocations
from knarr.control.apiserver.identity import MASTERS, User
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of

CONFIG_MAPS = by_name("configmaps")
LIST = key_of(CONFIG_MAPS, revocations.NAMESPACE, revocations.NAME)

_caller: ContextVar[User | None] = ContextVar("caller", default=None)


def require_not_revoked(user: User, feed: Feed) -> User:
    """Return the authenticated user of the current request. Raises Unauthorized if the certificate is revoked."""
    _caller.set(user.asker or user)  # a web UI session may belong to an impersonated user
    check_caller(feed)
    return user


def check_caller(feed: Feed) -> None:
    """Raise Unauthorized if the caller's certificate is revoked, or if the revocation list is malformed.

    Members of ``system:masters`` are exempt, so that the administrator cannot be locked out.
    """
    user = _caller.get()
    config_map = feed.cache(CONFIG_MAPS).get(LIST)
    if user is None or config_map is None or user.valid_from_s is None or MASTERS in user.groups:
        return
    try:
        revoked = revocations.parse(config_map.data.get(revocations.KEY, ""))
    except revocations.MalformedList as err:
        raise Unauthorized(str(err)) from err
    if revocations.is_revoked(revoked, user.name, user.valid_from_s):
        remedy = "run 'ctl join --again' with a new token" if user.node else "ask an administrator for a new one"
        message = f"this certificate of {user.name} is revoked: {remedy}"
        cause = Cause(CERTIFICATE_REVOKED, message)
        raise Unauthorized(message, Details(causes=(cause,)))
