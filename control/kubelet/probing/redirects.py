"""The HTTP request of a probe: follows redirects, but only on the same host.

The response of another host says nothing about this container, so a redirect to another host is itself the result.
Source: Kubernetes' kubelet (pkg/probe/http), on Go's HTTP client.
"""

from collections.abc import Mapping
from typing import NamedTuple

lazy from yarl import URL

from knarr.control.kubelet.probing.http import Http

FOLLOWED = (301, 302, 303, 307, 308)
REDIRECTS_MAX = 10
BODY_MAX = 10 << 10


class TooManyRedirects(OSError):
    """An HTTP probe exceeded the limit on redirects."""


class Response(NamedTuple):
    """The final response to an HTTP probe. A 3xx status means that a redirect was not followed."""

    status: int
    body: str


async def get(http: Http, url: str, headers: Mapping[str, str]) -> Response:
    """Send a GET request, following only redirects to the same host. Raises OSError, ValueError or an aiohttp error."""
    sent = dict(headers)
    for _ in range(REDIRECTS_MAX):
        async with http.get(url, headers=sent, allow_redirects=False, ssl=False) as response:
            location = URL(response.headers.get("Location", ""))
            target = response.url.join(location)
            if response.status not in FOLLOWED or not str(location) or target.host != response.url.host:
                body = await response.content.read(BODY_MAX)
                return Response(response.status, body.decode(errors="replace"))
        if location.absolute:  # the new URL has its own host
            sent = {name: value for name, value in sent.items() if name.lower() != "host"}
        url = str(target)
    raise TooManyRedirects(f'Get "{url}": stopped after {REDIRECTS_MAX} redirects')
