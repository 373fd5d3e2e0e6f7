"""Enforce the source ranges and the basic authentication of an Ingress."""

import asyncio
import base64
import ipaddress
import re
from collections.abc import Mapping
from typing import Any

from knarr.proxy.ingress import passwords
from knarr.proxy.ingress.headers import header
from knarr.proxy.ingress.messages import LocalResponse

VERIFIED_MAX = 1024


class Access:
    """Enforces one Ingress's IP allowlist, IP denylist and basic authentication.

    ``rules`` comes from ``ingress_annotations.access_of``, or is ``{"blocked": True}`` to refuse every request.
    """

    def __init__(self, rules: Mapping[str, Any]) -> None:
        self.rules = rules
        self.needs_password = "users" in rules
        realm = re.sub(r'["\\\x00-\x1f\x7f]', "", rules.get("realm", ""))
        self.unauthorized = LocalResponse(
            401, "authentication required", [header("www-authenticate", f'Basic realm="{realm}"')]
        )
        self._allow = [ipaddress.ip_network(text) for text in rules.get("allow", ())]
        self._deny = [ipaddress.ip_network(text) for text in rules.get("deny", ())]
        self._verified: set[bytes] = set()

    def check_source(self, address: str) -> LocalResponse | None:
        """Return an error response if requests from this IP address are not allowed, or None if they are."""
        if self.rules.get("blocked"):
            return LocalResponse(503, "the access restrictions of this Ingress cannot be enforced; see its events")
        if not self._allow and not self._deny:
            return None
        try:
            source = ipaddress.ip_address(address.removeprefix("::ffff:"))
        except ValueError:
            return LocalResponse(403, "the client's address is unknown")
        is_allowed = not self._allow or any(source in network for network in self._allow)
        if is_allowed and not any(source in network for network in self._deny):
            return None
        return LocalResponse(403, f"access from {source} is forbidden")

    def is_verified(self, authorization: bytes) -> bool:
        """Whether ``verify`` has accepted this Authorization header before."""
        return authorization in self._verified

    async def verify(self, authorization: bytes) -> bool:
        """Whether an Authorization header has valid credentials. Hashing runs in a thread, as it is slow by design."""
        scheme, _, encoded = authorization.partition(b" ")
        try:
            user, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
        except ValueError:
            return False
        hashed = self.rules["users"].get(user.decode(errors="replace"))
        if scheme.lower() != b"basic" or not colon or hashed is None:
            return False
        if not await asyncio.to_thread(passwords.verify, password, hashed.encode()):
            return False
        if len(self._verified) >= VERIFIED_MAX:
            self._verified.clear()
        self._verified.add(authorization)
        return True
