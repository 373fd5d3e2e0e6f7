"""Explain why a registry, or a server to which it refers its clients, cannot be reached, and suggest a remedy."""

import os
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

lazy import aiohttp

from knarr.cri_runtime.images.errors import RegistryUnavailable
from knarr.network.http_proxy import is_loopback, proxy_of, split_login

if TYPE_CHECKING:
    from knarr.cri_runtime.images.client.hosts import Endpoint


def unreachable(endpoint: Endpoint, err: BaseException, what: str) -> RegistryUnavailable:
    """Return the exception for a request for ``what`` that got no valid response."""
    url = urlsplit(endpoint.url)
    host = url.netloc
    cause = str(err) or type(err).__name__
    if isinstance(err, aiohttp.ClientProxyConnectionError):
        return RegistryUnavailable(
            host,
            f"{what}: the proxy {err.host}:{err.port}, which HTTPS_PROXY or HTTP_PROXY sets for {host}, does "
            f"not respond ({_cause(err.os_error).lower()}); add hosts that need no proxy to NO_PROXY",
        )
    if isinstance(err, aiohttp.ClientResponseError):
        problem = err.message.partition("\n")[0][:100]
        return RegistryUnavailable(host, f"{what}: registry {host} sent invalid HTTP ({problem})")
    if isinstance(err, aiohttp.ClientConnectorError) and (
        err.host != url.hostname or (url.port and err.port != url.port)
    ):
        return RegistryUnavailable(host, f"{what}: {_describe_secondary_error(err, host)}")
    if isinstance(err, aiohttp.ClientConnectorCertificateError):
        return RegistryUnavailable(
            host,
            f"{what}: the certificate of registry {host} is not trusted ({_certificate_error(err)}); set its "
            f"CA in the registries file, or copy it to {endpoint.certificates}/ca.crt"
            + ("; for the CA of a proxy, set SSL_CERT_FILE" if proxy_of(endpoint.url, os.environ) else ""),
        )
    if isinstance(err, aiohttp.ClientConnectorSSLError):  # its number is not an errno
        return RegistryUnavailable(
            host,
            f"{what}: TLS with registry {host} failed ({err.os_error.strerror}); if it supports only plain "
            f"HTTP, set 'insecure = true' for it in the registries file",
        )
    if isinstance(err, aiohttp.ClientConnectorError):
        cause = _cause(err.os_error).lower()  # else: "Cannot connect to host … ssl:default [Connect …"
    return RegistryUnavailable(
        host,
        f"{what}: registry {host} does not respond ({cause}); check its name and that it is running"
        + _describe_route(endpoint.url),
    )


def _cause(err: OSError) -> str:
    """Return the operating system's message for an error, instead of asyncio's own wording."""
    # Name resolution errors have negative numbers, and asyncio keeps their text.
    return os.strerror(err.errno) if err.errno and err.errno > 0 else err.strerror or str(err)


def _describe_route(url: str) -> str:
    """Return a hint for error messages about the runtime's proxy, which may differ from the shell's proxy."""
    if proxy := split_login(proxy_of(url, os.environ))[0]:
        return f"; the runtime uses the proxy {proxy}"
    if is_loopback(urlsplit(url).netloc):
        return ""
    return "; the runtime uses no proxy for it: if it needs one, set HTTPS_PROXY for this command"


def _describe_secondary_error(err: aiohttp.ClientConnectorError, registry: str) -> str:
    """Describe a failure to reach a server other than the registry: its token service or its blob storage."""
    server = f"{err.host}:{err.port}, to which registry {registry} refers its clients,"
    if isinstance(err, aiohttp.ClientConnectorCertificateError):
        reason = _certificate_error(err)
        return f"the certificate of {server} is not trusted ({reason}); set its CA in the registries file"
    return f"{server} does not respond ({_cause(err.os_error).lower()})"


def _certificate_error(err: aiohttp.ClientConnectorCertificateError) -> str:
    error = err.certificate_error
    return str(getattr(error, "verify_message", "") or error)
