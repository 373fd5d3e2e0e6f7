"""The kubeconfig ``oidc`` auth provider, which supplies an ID token and renews it with a refresh token."""

import json
import ssl
import threading
import time
from base64 import b64decode, b64encode, urlsafe_b64decode
from collections.abc import Callable, Mapping
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import quote_plus, urlencode
from urllib.request import Request, urlopen

from knarr.rpc.tls import default_context

RENEW_MARGIN_S = 10.0
TIMEOUT_S = 30.0


class RenewalError(Exception):
    """Raised when no valid ID token can be obtained. The message never contains credentials."""


class OidcProvider:
    """Supplies OIDC ID tokens from a kubeconfig's ``auth-provider`` settings.

    Attributes:
        save: a function that writes new tokens to the kubeconfig. Tokens are renewed only if it is set,
            because a refresh token may be valid only once.
    """

    def __init__(self, config: Mapping[str, object]) -> None:
        self._config = {key: str(value) for key, value in config.items() if value}
        self._lock = threading.Lock()
        self.save: Callable[[Mapping[str, str]], None] | None = None

    def token(self) -> str:
        """Return a valid ID token, renewing it if necessary. Raises RenewalError."""
        with self._lock:
            if not _is_current(self._config.get("id-token", "")):
                if self.save is None or not {"refresh-token", "idp-issuer-url", "client-id"} <= self._config.keys():
                    raise RenewalError("the id-token in the kubeconfig is missing or has expired: log in again")
                tokens = self._renew()
                self._config |= tokens
                self.save(tokens)
            return self._config["id-token"]

    def _renew(self) -> dict[str, str]:
        config = self._config
        issuer = self._config["idp-issuer-url"].rstrip("/")
        try:
            data = b64decode(config.get("idp-certificate-authority-data", "")).decode() or None
            tls = default_context(config.get("idp-certificate-authority"), data)
            url = _fetch(Request(f"{issuer}/.well-known/openid-configuration"), tls)["token_endpoint"]
            response = self._exchange(url, tls)
            refresh_token = response.get("refresh_token") or config["refresh-token"]
            return {"id-token": str(response["id_token"]), "refresh-token": str(refresh_token)}
        except (OSError, HTTPException) as err:
            raise RenewalError(f"{issuer} did not renew the expired id-token ({err}): log in again") from None
        except ValueError, KeyError, TypeError, AttributeError:
            raise RenewalError(f"{issuer} returned no id-token: log in again, with the scope openid") from None

    def _exchange(self, url: str, tls: ssl.SSLContext) -> dict[str, str]:
        """Redeem the refresh token. Issuers expect the client's credentials in a header or in the form."""
        form = {"grant_type": "refresh_token", "refresh_token": self._config["refresh-token"]}
        client = {"client_id": self._config["client-id"], "client_secret": self._config.get("client-secret", "")}
        request = Request(url, urlencode(form).encode())
        password = b64encode(":".join(map(quote_plus, client.values())).encode()).decode()
        request.add_unredirected_header("Authorization", f"Basic {password}")
        try:
            return _fetch(request, tls)
        except HTTPError:
            form |= {key: value for key, value in client.items() if value}
            return _fetch(Request(url, urlencode(form).encode()), tls)


def _fetch(request: Request, tls: ssl.SSLContext) -> dict[str, str]:
    try:
        with urlopen(request, timeout=TIMEOUT_S, context=tls) as response:
            return dict(json.load(response))
    except HTTPError as err:
        err.close()  # it is also the response, with its connection
        raise


def _is_current(token: str) -> bool:
    """Return whether a token is present and not about to expire. An unreadable expiry time counts as valid."""
    try:
        return float(json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]) > time.time() + RENEW_MARGIN_S
    except ValueError, LookupError, TypeError:
        return bool(token)
