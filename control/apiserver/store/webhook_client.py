"""The HTTPS client for admission and conversion webhooks."""

import json
import ssl
from functools import lru_cache
from typing import Any

from control.api.serialization.scalars import JSON
from control.apiserver.store.backends import ready_endpoint
from control.apiserver.store.feed import Feed
from knarr.rpc.tls import default_context

REVIEW, BETA_REVIEW = "admission.k8s.io/v1", "admission.k8s.io/v1beta1"
RESPONSE_BYTES_MAX = 16 << 20


class WebhookClient:
    """Persistent connections to webhooks. ``aclose`` closes them."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._session: Any = None

    async def aclose(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    async def post(self, hook: Any, review: dict[str, JSON]) -> dict[str, Any]:
        """Send an admission review to a webhook, and return its response. Raises OSError, ValueError, ApiError."""
        version = REVIEW if "v1" in hook.admissionReviewVersions else BETA_REVIEW
        document: dict[str, JSON] = {"apiVersion": version, "kind": "AdmissionReview", "request": review}
        return _read(await self.send(hook.clientConfig, hook.timeoutSeconds or 10, document), review["uid"], version)

    async def send(self, client: Any, timeout: int, document: dict[str, JSON]) -> dict[str, Any]:
        """Send an object to the webhook of a client configuration, and return the object in its response.

        Raises OSError, ValueError, ApiError.
        """
        import aiohttp

        url, name = self._address(client)
        display_url = f"{url if not name else url.replace(url.split('/')[2], name, 1)}?timeout={timeout}s"
        if self._session is None:
            self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
        options = {
            "json": document,
            "params": {"timeout": f"{timeout}s"},
            "ssl": _tls_context(client.caBundle),
            "headers": {"Accept": "application/json", **({"Host": name} if name else {})},
            "server_hostname": name.partition(":")[0] or None,
            "timeout": aiohttp.ClientTimeout(total=timeout),
            "allow_redirects": False,
        }
        try:
            async with self._session.post(url, **options) as response:
                text = b""
                while part := await response.content.read(RESPONSE_BYTES_MAX - len(text)):
                    text += part
        except TimeoutError as err:
            raise OSError(f'Post "{display_url}": context deadline exceeded') from err
        except aiohttp.ClientError as err:
            raise OSError(f'Post "{display_url}": {err}') from err
        if response.status != 200:
            raise ValueError(f'Post "{display_url}": the server responded with {response.status} {response.reason}')
        data = json.loads(text)
        if not isinstance(data, dict):
            raise ValueError(f'Post "{display_url}": the response is not an object')
        return data

    def _address(self, client: Any) -> tuple[str, str]:
        """(URL, host for its certificate) of a webhook. The host is empty if the URL has it. Raises Unavailable."""
        if not client.HasField("service"):
            return client.url, ""
        service = client.service
        port = service.port or 443
        address, number = ready_endpoint(self._feed, service.namespace, service.name, str(port))
        host = f"[{address}]" if ":" in address else address
        path = "/" + service.path.lstrip("/")
        return f"https://{host}:{number}{path}", f"{service.name}.{service.namespace}.svc:{port}"


@lru_cache(maxsize=64)
def _tls_context(bundle: bytes) -> ssl.SSLContext:
    """The TLS context for a CA bundle, or for the system's CAs if it is empty. Raises ValueError."""
    try:
        return default_context(cadata=bundle.decode("ascii") if bundle else None)
    except (ssl.SSLError, UnicodeDecodeError) as err:
        raise ValueError(f"unable to load root certificates: {err}") from err


def _read(data: dict[str, Any], uid: str, version: str) -> dict[str, Any]:
    """The ``response`` of an AdmissionReview. Raises ValueError."""
    response = data.get("response")
    if not isinstance(response, dict):
        raise ValueError("expected an AdmissionReview with a response")
    if version == BETA_REVIEW:  # this version requires neither the type nor the uid in a response
        return response
    if data.get("apiVersion") != REVIEW or data.get("kind") != "AdmissionReview":
        raise ValueError(f"expected a {REVIEW} AdmissionReview, got a {data.get('apiVersion')} {data.get('kind')}")
    if response.get("uid") != uid:
        raise ValueError(f"expected response.uid={uid!r}, got {response.get('uid')!r}")
    if response.get("patch") and response.get("patchType") != "JSONPatch":
        raise ValueError(f"invalid response.patchType={response.get('patchType')!r}: JSONPatch is the only one")
    return response
