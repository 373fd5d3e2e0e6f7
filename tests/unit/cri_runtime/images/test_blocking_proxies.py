"""A proxy that blocks a registry's token service or its CDN. The proxy answers for every host itself."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from knarr.cri_runtime.images.client.hosts import Registries, Settings
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import RegistryError
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller

OWN_REFUSAL = '{"errors": [{"code": "DENIED", "message": "private"}]}'


@pytest.mark.parametrize(
    ("blocked", "refusal", "expected"),
    [
        ("http://auth.test", "<h1>Not in\n allowlist</h1> s3cret-word", r"to auth.test .* 403 \(Not in allowlist"),
        ("http://auth.test", '{"error": "blocked by policy"}', "to auth.test .*blocked by policy"),
        ("http://auth.test", OWN_REFUSAL, "DENIED: private.*log in"),
        ("http://cdn.test", "Not in allowlist", r"to cdn.test .* 403 \(Not in allowlist"),
        ("https://auth.test", "Not in allowlist", r"to auth.test \(status 403\) \(Forbidden: Not in allowlist"),
        ("https://cdn.test", "Not in allowlist", r"to cdn.test \(status 403\) \(Forbidden: Not in allowlist"),
    ],
)
async def test_the_error_names_the_host_and_quotes_the_proxy(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch, blocked: str, refusal: str, expected: str
) -> None:
    async def answer(request: web.BaseRequest) -> web.Response:
        if request.method == "CONNECT":
            return web.Response(status=403, headers={"X-Proxy-Error": refusal})
        if not request.host.startswith("registry.test"):
            return web.Response(status=403, text=refusal)
        if "auth" in blocked:
            return web.Response(status=401, headers={"WWW-Authenticate": f'Bearer realm="{blocked}/token"'})
        return web.Response(status=307, headers={"Location": f"{blocked}/blob"})

    async with RawTestServer(answer) as proxy, Session() as session:
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, f"http://me:s3cret-word@127.0.0.1:{proxy.port}")
        hosts = Registries({"registry.test": Settings(mirrors=("http://registry.test:81",))})
        with pytest.raises(RegistryError, match=expected) as raised:
            await Puller(store, hosts, session).pull("registry.test/app")
    assert ("log in" in str(raised.value)) == (refusal == OWN_REFUSAL)
    assert "s3cret-word" not in str(raised.value)
