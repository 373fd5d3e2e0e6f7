"""The HTTPS client for admission and conversion webhooks."""

import json
import posixpath
import ssl
from functools import lru_cache
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

lazy import aiohttp

from knarr.control.api.serialization.scalars import JSON
from knarr.control.apiserver.store.backends import load_ca_bundle, service_address
from knarr.control.apiserver.store.feed import Feed
from knarr.network.cluster_addresses import addresses
from knarr.protos.k8s import apiextensions_v1_pb2 as apiextensions
lazy from knarr.network.http_client import create_session

if TYPE_CHECKING:
    from knarr.protos.k8s.admissionregistration_v1_pb2 import MutatingWebhook, ValidatingWebhook, WebhookClientConfig

REVIEW = "admission.k8s.io/v1"
BETA_REVIEW = "admission.k8s.io/v1beta1"
RESPONSE_BYTES_MAX = 16 << 20
RESPONSE_FIELDS = {"allowed": bool, "status": dict, "patch": str, "warnings": list, "auditAnnotations": dict}


class WebhookClient:
    """Persistent connections to webhooks. ``aclose`` closes them."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._session: Any = None

    async def aclose(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    async def post(
        self, hook: MutatingWebhook | ValidatingWebhook, review: dict[str, JSON], is_mutating: bool
    ) -> dict[str, Any]:
        """Send an admission review to a webhook, and return its response. Raises OSError, ValueError, ApiError."""
        preferred = next((name for name in hook.admissionReviewVersions if name in ("v1", "v1beta1")), "")
        version = REVIEW if preferred == "v1" else BETA_REVIEW
        document: dict[str, JSON] = {"apiVersion": version, "kind": "AdmissionReview", "request": review}
        data = await self.send(hook.clientConfig, hook.timeoutSeconds or 10, document)
        return _read(data, review["uid"], version, is_mutating)

    async def send(
        self, client: WebhookClientConfig | apiextensions.WebhookClientConfig, timeout: int, document: dict[str, JSON]
    ) -> dict[str, Any]:
        """POST a JSON document to a webhook, and return the parsed response. Raises OSError, ValueError or ApiError."""
        url, name = self._address(client)
        display_url = f"{url if not name else url.replace(url.split('/')[2], name, 1)}?timeout={timeout}s"
        if self._session is None:
            self._session = create_session(
                connector=aiohttp.TCPConnector(limit=0, socket_factory=addresses().open_socket)
            )
        options = {
            "json": document,
            "params": {"timeout": f"{timeout}s"},
            "headers": {"Accept": "application/json", **({"Host": name} if name else {})},
            "server_hostname": name.partition(":")[0] or None,
            "timeout": aiohttp.ClientTimeout(total=timeout),
            "allow_redirects": False,
        }
        try:
            async with self._session.post(url, ssl=_tls_context(client.caBundle), **options) as response:
                text = b""
                while part := await response.content.read(RESPONSE_BYTES_MAX - len(text)):
                    text += part
        except TimeoutError as err:
            raise OSError(f'Post "{display_url}": context deadline exceeded') from err
        except aiohttp.ClientConnectorCertificateError as err:
            raise OSError(f'Post "{display_url}": tls: {err.certificate_error}') from err
        except aiohttp.ClientError as err:
            raise OSError(f'Post "{display_url}": {err}') from err
        if not 200 <= response.status <= 206:
            raise ValueError(f'Post "{display_url}": the server responded with {response.status} {response.reason}')
        data = json.loads(text)
        if not isinstance(data, dict):
            raise ValueError(f'Post "{display_url}": the response is not an object')
        return data

    def _address(self, client: WebhookClientConfig | apiextensions.WebhookClientConfig) -> tuple[str, str]:
        """Return a webhook's URL, and the Service's DNS name and port if it uses a Service. Raises ApiError."""
        if not client.HasField("service"):
            url = urlsplit(client.url)
            return f"{url.scheme}://{url.netloc}{_clean(url.path)}", ""
        service = client.service
        port = service.port or 443
        address, number = service_address(self._feed, service.namespace, service.name, port)
        host = f"[{address}]" if ":" in address else address
        return f"https://{host}:{number}{_clean(service.path)}", f"{service.name}.{service.namespace}.svc:{port}"


def _clean(path: str) -> str:
    """Normalize a URL path as Go's client does.

    This is needed because envtest's webhook paths start with two slashes.
    """
    return posixpath.normpath("/" + path.lstrip("/"))


@lru_cache(maxsize=64)
def _tls_context(bundle: bytes) -> ssl.SSLContext:
    """The TLS context for a CA bundle, or for the system's CAs if it is empty. Raises ValueError."""
    return load_ca_bundle(bundle)


def _read(data: dict[str, Any], uid: str, version: str, is_mutating: bool) -> dict[str, Any]:
    """The ``response`` of an AdmissionReview. Raises ValueError."""
    response = data.get("response")
    if not isinstance(response, dict):
        raise ValueError("expected an AdmissionReview with a response")
    for field, type_ in RESPONSE_FIELDS.items():
        if not isinstance(response.get(field), type_ | None):
            raise ValueError(f"response.{field} has the wrong type")
    if version == BETA_REVIEW:  # this version requires neither the type nor the uid in a response
        return response
    if data.get("apiVersion") != REVIEW or data.get("kind") != "AdmissionReview":
        raise ValueError(f"expected a {REVIEW} AdmissionReview, got a {data.get('apiVersion')} {data.get('kind')}")
    if response.get("uid") != uid:
        raise ValueError(f"expected response.uid={uid!r}, got {response.get('uid')!r}")
    if not is_mutating and (response.get("patch") or response.get("patchType")):
        raise ValueError("a validating webhook may not return response.patch or response.patchType")
    if response.get("patchType") and not response.get("patch"):
        raise ValueError("the webhook returned response.patchType but not response.patch")
    if response.get("patch") and response.get("patchType") != "JSONPatch":
        raise ValueError(f"invalid response.patchType={response.get('patchType')!r}: JSONPatch is the only one")
    return response
