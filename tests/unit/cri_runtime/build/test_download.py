"""ADD from a URL, against an in-process server."""

import io
import tarfile
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.oci.digest import Digest


class Site:
    """Serves ``content`` at any path below ``/f/``, and counts the requests."""

    def __init__(self) -> None:
        self.content = b"from the net"
        self.served = 0
        self.base = ""

    async def respond(self, request: web.Request) -> web.Response:
        """Respond with the content."""
        self.served += 1
        return web.Response(body=self.content, headers={"Last-Modified": "Sun, 06 Nov 1994 08:49:37 GMT"})


@pytest.fixture
async def site(builder: Any) -> AsyncIterator[Site]:
    """A site, and a builder that can reach it."""
    site = Site()
    app = web.Application()
    app.router.add_get("/f/{name:.*}", site.respond)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    site.base = f"http://127.0.0.1:{runner.addresses[0][1]}"
    async with Session() as session:
        builder._session = session
        yield site
    await runner.cleanup()


@pytest.mark.root(privileged=False)
async def test_credentials_in_a_url_are_neither_logged_nor_stored(build: Any, site: Site, store: Any) -> None:
    url = f"{site.base.replace('//', '//me:hunter2@')}/f/a"
    text = f"FROM scratch\nARG FROM={url}\nADD {url} /a\nADD $FROM /b"
    first = await build(text)
    assert await first.files() == {"a": "from the net", "b": "from the net"}
    assert (await build(text)).cached == 2
    output = [line for *_, line in first.steps]
    assert any("ADD http://xxxxx@127.0.0.1" in line for line in output)
    assert any("ADD http://xxxxx@127.0.0.1" in entry.created_by for entry in first.image.config.history)
    with pytest.raises(StepFailed) as failure:
        await build(f"FROM scratch\nADD {site.base.replace('//', '//me:hunter2@')}/none /a")
    assert "returned 404" in str(failure.value) and "hunter2" not in str(failure.value)
    stored = b"".join(path.read_bytes() for path in store.root.rglob("*") if path.is_file())
    assert "hunter2" not in "".join(output) and b"hunter2" not in stored


@pytest.mark.root(privileged=False)
async def test_a_url_becomes_a_file(build: Any, site: Site) -> None:
    url = f"{site.base}/f/a%20b.txt?query"
    result = await build(f"FROM scratch\nADD {url} local /d/\nADD --chmod=755 --chown=5:6 {url} /x", {"local": "l"})
    assert await result.files() == {"d": None, "d/a b.txt": "from the net", "d/local": "l", "x": "from the net"}
    assert [await result.stat("d/a b.txt"), await result.stat("x")] == [(0o600, 0, 0), (0o755, 5, 6)]
    (top, *_) = await result.store.lower_dirs(result.image.id)
    assert int((top / "x").stat().st_mtime) == 784111777


@pytest.mark.root(privileged=False)
async def test_a_downloaded_archive_is_unpacked_on_request(build: Any, site: Site) -> None:
    plain = await build(f"FROM scratch\nADD --unpack {site.base}/f/x.tar /d/")
    assert await plain.files() == {"d": None, "d/x.tar": "from the net"}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        tar.addfile(tarfile.TarInfo("inside/f"))
    site.content = buffer.getvalue()
    result = await build(f"FROM scratch\nADD --unpack=true {site.base}/f/x.tar /d")
    assert await result.files() == {"d": None, "d/inside": None, "d/inside/f": ""}


@pytest.mark.root(privileged=False)
async def test_the_cache_key_depends_on_the_downloaded_content(build: Any, site: Site) -> None:
    text = f"FROM scratch\nADD {site.base}/f/x /x"
    await build(text)
    assert (await build(text)).cached == 1
    site.content = b"changed"
    assert (await (await build(text)).files())["x"] == "changed"


@pytest.mark.root(privileged=False)
async def test_a_file_that_was_fetched_from_another_url_keeps_its_time(build: Any, site: Site) -> None:
    await build(f"FROM scratch\nADD {site.base}/f/mirror /first", tags=["kept"])
    result = await build(f"FROM scratch\nADD --checksum={Digest.of(site.content)} {site.base}/f/x /x")
    (top,) = await result.store.lower_dirs(result.image.id)
    assert (site.served, int((top / "x").stat().st_mtime)) == (1, 784111777)


@pytest.mark.root(privileged=False)
async def test_a_known_checksum_is_not_fetched_again(build: Any, site: Site) -> None:
    good = f"FROM scratch\nARG SUM\nADD --checksum=$SUM {site.base}/f/x /x"
    checksum = {"SUM": Digest.of(site.content)}
    for _ in range(2):
        await build(good, build_args=checksum, tags=["kept"])
    await build(good, build_args=checksum)
    assert site.served == 1
    with pytest.raises(StepFailed, match=r"^Dockerfile:3: .*/f/x: --checksum: .* the received content"):
        await build(good, build_args={"SUM": Digest.of(b"other")})


@pytest.mark.parametrize(
    ("add", "message"),
    [
        ("{}/none /x", "returned 404"),
        ("http://127.0.0.1:1/x /x", "did not respond"),
        ("http://[ /x", "not a valid URL"),
        ("--checksum=md5:1 {}/f/x /x", "not a digest"),
    ],
)
async def test_a_failed_download_is_reported(build: Any, site: Site, add: str, message: str) -> None:
    with pytest.raises(StepFailed, match=f"^Dockerfile:2: .*{message}"):
        await build("FROM scratch\nADD " + add.format(site.base))
