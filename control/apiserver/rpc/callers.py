"""Authenticates and authorizes the callers of the gRPC service."""

import grpc

from knarr.control.api.kind import Kind
from knarr.control.apiserver.auth.authorization import authorize, resolve_impersonation
from knarr.control.apiserver.auth.revocation import require_not_revoked
from knarr.control.apiserver.identity import User, user_of
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.request import Attributes


class Callers:
    """The base class of the service's parts that need to know who is calling."""

    _registry: Registry

    def _caller(self, context: grpc.aio.ServicerContext) -> User:
        """Return the authenticated user, or the impersonated user if any. Raises Unauthorized or Forbidden."""
        return resolve_impersonation(
            self._authenticate(context), context.invocation_metadata() or (), self._registry.feed
        )

    def _authenticate(self, context: grpc.aio.ServicerContext) -> User:
        """Return the user identified by the caller's certificate. Raises Unauthorized."""
        return require_not_revoked(user_of(context.auth_context()), self._registry.feed)

    def _authorize(
        self,
        context: grpc.aio.ServicerContext,
        verb: str,
        kind: Kind,
        namespace: str,
        name: str = "",
        subresource: str = "",
        fields: str = "",
    ) -> User:
        """Authorize the request, and return the caller. Raises Unauthorized, Forbidden."""
        user = self._caller(context)
        authorize(user, Attributes.of(verb, kind, namespace, name, subresource, fields), self._registry.feed)
        return user
