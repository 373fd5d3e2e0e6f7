"""Access to the registry: its users and its transports."""

import asyncio
import http.client
import os
import ssl
import subprocess
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

from knarr.cri_runtime.images.client.hosts import Registries, Settings
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.oci.manifest import ImageConfig, Platform
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher
from knarr.cri_runtime.registry import app
from knarr.cri_runtime.registry.serve import CertificateError, Options, running
from knarr.cri_runtime.registry.users import UsersFileError, load_users
from knarr.linux.passwords import crypt


def users_file(tmp_path: Path) -> Path:
    """Write a users file with the user bob and the password "secret"."""
    path = tmp_path / "users"
    path.write_text(f"# people\n\nbob:{crypt(b'secret', b'$6$rounds=1000$salt').decode()}\n")
    return path


@pytest.mark.parametrize(
    ("login", "status"),
    [
        (("bob", "secret"), 200),
        (("bob", "wrong"), 401),
        (("eve", "secret"), 401),
        (None, 401),
        (("bob", "a\0"), 401),
        (("bob", "x" * 600), 401),
    ],
)
async def test_only_users_of_the_file_are_served(
    tmp_path: Path, pushes: Any, login: tuple[str, str] | None, status: int
) -> None:
    async with running(tmp_path / "root", "127.0.0.1:0", Options(users=users_file(tmp_path))) as address:
        for _ in range(2):  # the second result is cached
            headers = {"Authorization": aiohttp.encode_basic_auth(*login)} if login else {}
            assert await pushes.status("GET", f"http://{address}/v2/", headers=headers) == status
        async with pushes.http.get(f"http://{address}/v2/r/blobs/x") as refused:
            assert refused.headers["WWW-Authenticate"].startswith("Basic ")
            assert (await refused.json())["errors"][0]["code"] == "UNAUTHORIZED"


@pytest.mark.root
@pytest.mark.parametrize(
    ("who", "uid", "status"), [("root", 0, 202), ("root", 65534, 403), ("everybody", 65534, 202), ("nobody", 0, 403)]
)
async def test_only_the_permitted_local_users_can_push(tmp_path: Path, who: str, uid: int, status: int) -> None:
    async with running(tmp_path / "root", "127.0.0.1:0", Options(pushes=who)) as address:

        def ask(method: str, path: str) -> int:
            connection = http.client.HTTPConnection(address)
            connection.connect()
            os.fchown(connection.sock.fileno(), uid, -1)  # as if that user had opened it
            with closing(connection):
                connection.request(method, path)
                return connection.getresponse().status

        assert await asyncio.to_thread(ask, "POST", "/v2/r/blobs/uploads/") == status
        assert await asyncio.to_thread(ask, "GET", "/v2/") == (403 if (who, uid) == ("root", 65534) else 200)


@pytest.mark.parametrize(
    ("uid", "groups", "is_shared", "status"),
    [
        (0, [], False, 200),
        (1000, [1000, 999], False, 200),
        (1000, [1000], False, 403),
        (54322, [999], False, 403),
        (None, [], False, 403),
        (1000, [1000], True, 200),
    ],
)
async def test_the_registry_of_root_serves_the_accounts_that_may_use_docker(
    tmp_path: Path,
    pushes: Any,
    monkeypatch: pytest.MonkeyPatch,
    uid: int | None,
    groups: list[int],
    is_shared: bool,
    status: int,
) -> None:
    accounts = {1000: SimpleNamespace(pw_name="ann", pw_gid=1000)}
    monkeypatch.setattr(app, "owner_of", lambda *ends: uid)
    monkeypatch.setattr(app, "os", SimpleNamespace(geteuid=lambda: 0, getgrouplist=lambda name, gid: groups))
    monkeypatch.setattr(app, "pwd", SimpleNamespace(getpwuid=accounts.__getitem__))
    monkeypatch.setattr(app, "grp", SimpleNamespace(getgrnam={"docker": SimpleNamespace(gr_gid=999)}.__getitem__))
    async with running(tmp_path, "127.0.0.1:0", Options(pushes="root", is_shared=is_shared)) as address:
        assert await pushes.status("GET", f"http://{address}/v2/_catalog") == status
        assert await pushes.status("POST", f"http://{address}/v2/r/blobs/uploads/") == (202 if uid == 0 else 403)


@pytest.mark.parametrize(
    ("who", "uid", "is_denied"), [("root", 0, False), ("root", 1000, True), ("root", None, True), ("nobody", 0, True)]
)
async def test_every_method_that_changes_the_registry_is_guarded(
    tmp_path: Path, pushes: Any, monkeypatch: pytest.MonkeyPatch, who: str, uid: int | None, is_denied: bool
) -> None:
    monkeypatch.setattr(app, "owner_of", lambda *ends: uid)
    async with running(tmp_path, "127.0.0.1:0", Options(pushes=who)) as address:
        for method in ("POST", "PUT", "PATCH", "DELETE"):
            assert (await pushes.status(method, f"http://{address}/v2/r/blobs/uploads/x") == 403) is is_denied


async def test_a_password_does_not_end_at_a_null_character(tmp_path: Path) -> None:
    assert not await load_users(users_file(tmp_path)).allow(aiohttp.encode_basic_auth("bob", "secret\0more"))


@pytest.mark.parametrize("text", ["bob", "bob:", "bob:plain", ":$6$a$b"])
def test_an_invalid_users_file_is_reported_with_its_line(tmp_path: Path, text: str) -> None:
    path = tmp_path / "users"
    path.write_text(f"# first\n{text}\n")
    with pytest.raises(UsersFileError, match=":2: "):
        load_users(path)


def test_bcrypt_is_supported() -> None:
    known = b"$2y$05$abcdefghijklmnopqrstuuSM8dtyEqRLBn7w4i3iVX3lOVMRkx9nu"
    assert crypt(b"x", known)[:29] == known[:29]


@pytest.fixture
def pair(tmp_path: Path) -> tuple[Path, Path]:
    """A certificate for localhost, and its key."""
    certificate, key = tmp_path / "c.pem", tmp_path / "k.pem"
    command = (
        "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run([*command.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
    return certificate, key


@pytest.mark.slow
async def test_a_node_that_is_given_its_ca_pushes_and_pulls(tmp_path: Path, pair: tuple[Path, Path]) -> None:
    certificate, key = pair
    store = ImageStore(tmp_path / "store")
    host = Platform.host()
    image = await store.add_config(
        ImageConfig(os=host.os, architecture=host.architecture), [], ["docker.io/library/x:latest"]
    )
    async with running(tmp_path / "root", "127.0.0.1:0", Options(certificate, key)) as address, Session() as session:
        hosts = Registries({address: Settings(ca=certificate)})
        await Pusher(store, hosts, session).push("x", f"{address}/x")
        assert (await Puller(ImageStore(tmp_path / "other"), hosts, session).pull(f"{address}/x")).id == image.id


async def test_tls(tmp_path: Path, pushes: Any, pair: tuple[Path, Path]) -> None:
    certificate, key = pair
    trusting = ssl.create_default_context(cafile=str(certificate))
    async with running(tmp_path / "root", "127.0.0.1:0", Options(certificate, key)) as address:
        assert await pushes.status("GET", f"https://{address}/v2/", ssl=trusting) == 200
    with pytest.raises(CertificateError, match=r"k\.pem"):
        async with running(tmp_path / "root", "127.0.0.1:0", Options(key, certificate)):
            pass
