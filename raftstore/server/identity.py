"""Identify the user of a call by the token in its metadata or by the name in the client's certificate."""

import grpc

from knarr.raftstore.errors import Unauthenticated
from knarr.raftstore.identity import ANONYMOUS, Identity
from knarr.raftstore.member import Member

_COMMON_NAME = "x509_common_name"


def identify(member: Member, context: grpc.aio.ServicerContext) -> Identity:
    """Return the caller's identity, or ANONYMOUS if it sent no credentials or authentication is off.

    Raises Unauthenticated for an invalid token.
    """
    auth = member.state_machine.auth
    if not auth.enabled:
        return ANONYMOUS
    token = _token(context)
    if token:
        caller = member.tokens.authenticate_token(token.removeprefix("Bearer "), auth.revision)
        if caller is None:
            raise Unauthenticated("this token is unknown or has expired")
        return caller
    name = _common_name(context) if member.config.client_cert_auth else ""
    return Identity(name, auth.revision) if name else ANONYMOUS


def _token(context: grpc.aio.ServicerContext) -> str:
    metadata = {key: value for key, value in context.invocation_metadata() or () if key in ("token", "authorization")}
    return str(metadata.get("token") or metadata.get("authorization") or "")


def _common_name(context: grpc.aio.ServicerContext) -> str:
    names = context.auth_context().get(_COMMON_NAME, ())
    return names[0].decode(errors="replace") if names else ""
