"""How registries are found and trusted: TLS with any kind of certificate, ``certs.d`` directories, mirrors."""

import base64
import socket
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ThreadedResolver, web

from knarr.cri_runtime.images.client.hosts import Auth, Registries, RegistriesFileError, load_registries
from knarr.cri_runtime.images.client.remote import Remote, Session, _resolves_to_loopback
from knarr.cri_runtime.images.errors import RegistryDenied, RegistryError, RegistryUnavailable
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher

Make = Callable[..., Any]
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


async def plain(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Pass the request to our registry unchanged."""
    return await handler(request)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A self-signed certificate for localhost; its key is in the same directory."""
    directory = tmp_path_factory.mktemp("certificate")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1 -subj /CN=localhost"
    command += f" -addext subjectAltName=IP:127.0.0.1 -keyout {directory}/own.key -out {directory}/own.crt"
    subprocess.run(command.split(), check=True, capture_output=True)
    return directory / "own.crt"


def server_context(certificate: Path, asks_clients: bool = False) -> ssl.SSLContext:
    """A server's TLS context, which optionally requires clients to present the same certificate."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    if asks_clients:
        context.load_verify_locations(certificate)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def registries(tmp_path: Path, text: str) -> Registries:
    """The registries of a file, ignoring the host's own ``certs.d`` directories."""
    (tmp_path / "registries.toml").write_text(text)
    return Registries(load_registries(tmp_path / "registries.toml").tables, (tmp_path / "certs.d",))


async def test_an_insecure_registry_works_with_or_without_tls(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any, certificate: Path
) -> None:
    await add("docker.io/library/kubia:latest")
    secure = server_context(certificate)
    async with (
        faulty(tmp_path / "a", plain, secure) as tls,
        faulty(tmp_path / "b", plain) as none,
        Session() as session,
    ):
        insecure = registries(tmp_path, f'["{tls}"]\ninsecure = true\n["{none}"]\ninsecure = true\n')
        for hosts in (insecure, Registries()):  # a loopback registry needs no configuration
            session.schemes.clear()
            for address in (tls, none):
                await Pusher(store, hosts, session).push("kubia", f"{address}/k")
            assert session.schemes == {tls: "https", none: "http"}


def resolve_names(monkeypatch: pytest.MonkeyPatch, addresses: list[str]) -> None:
    """Let every name resolve to ``addresses``."""
    real = socket.getaddrinfo

    def getaddrinfo(host: str, *args: Any, **options: Any) -> list[Any]:
        hosts = addresses if host.endswith(".test") else [host]
        return [entry for address in hosts for entry in real(address, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr("aiohttp.connector.DefaultResolver", ThreadedResolver)


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_name_that_resolves_to_loopback_needs_no_settings(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any, certificate: Path, monkeypatch: Any, scheme: str
) -> None:
    await add("docker.io/library/kubia:latest")
    resolve_names(monkeypatch, ["127.0.0.1"])
    tls = server_context(certificate) if scheme == "https" else None
    async with faulty(tmp_path / "a", plain, tls) as address, Session() as session:
        name = address.replace("127.0.0.1", "registry.test")
        await Pusher(store, Registries(), session).push("kubia", f"{name}/k")
        await Puller(store, Registries(), session).pull(f"{name}/k")
        assert session.schemes == {name: scheme}


async def test_a_name_that_resolves_to_loopback_keeps_tls_if_it_has_a_ca(
    tmp_path: Path, faulty: Any, certificate: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve_names(monkeypatch, ["127.0.0.1"])
    async with faulty(tmp_path / "a", plain) as address, Session() as session:
        name = address.replace("127.0.0.1", "registry.test")
        hosts = registries(tmp_path, f'["{name}"]\nca = "{certificate}"')
        with pytest.raises(RegistryUnavailable, match="TLS with registry"):
            await Remote(session, hosts.endpoints(name)[0], "k").tags()


@pytest.mark.parametrize(
    ("addresses", "expected"), [(["127.0.0.2"], True), (["192.0.2.1"], False), (["127.0.0.1", "192.0.2.1"], False)]
)
async def test_a_name_is_local_only_if_all_its_addresses_are(
    monkeypatch: pytest.MonkeyPatch, addresses: list[str], expected: bool
) -> None:
    resolve_names(monkeypatch, addresses)
    assert await _resolves_to_loopback("registry.test") == expected


async def test_the_scheme_is_detected_again_when_another_registry_has_taken_the_port(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "a", plain) as address, Session() as session:
        session.schemes[address] = "https"
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        assert session.schemes == {address: "http"}


async def test_a_certificate_that_is_not_trusted_is_reported_with_its_remedy(
    tmp_path: Path, faulty: Any, certificate: Path
) -> None:
    async with faulty(tmp_path / "a", plain, server_context(certificate)) as address, Session() as session:
        hosts = registries(tmp_path, f'["x.test"]\nmirrors = ["https://{address}"]')
        remote = Remote(session, hosts.endpoints("x.test")[0], "k")
        with pytest.raises(
            RegistryUnavailable, match=r"is not trusted \(self.signed certificate\).*certs\.d/127\.0\.0\.1:\d+/ca\.crt"
        ):
            async with remote.request("GET", remote.url("manifests/v1"), "x.test/k"):
                pass


async def test_an_https_proxy_for_a_plain_registry_is_verified_with_the_current_system_cas(
    tmp_path: Path, faulty: Any, certificate: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with faulty(tmp_path / "a", plain, server_context(certificate)) as address, Session() as session:
        monkeypatch.setenv("HTTP_PROXY", f"https://{address}")
        with pytest.raises(ssl.SSLCertVerificationError):
            await session.send("GET", "http://x.test/v2/")
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        async with await session.send("GET", "http://x.test/v2/") as reply:
            assert reply.status == 200


@pytest.mark.parametrize("place", ["system.pem", "docker/certs.d/{}/ca.crt", "containers/certs.d/{}/ca.crt"])
async def test_a_new_ca_is_trusted_without_a_restart(
    tmp_path: Path, faulty: Any, certificate: Path, monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    async with faulty(tmp_path / "a", plain, server_context(certificate)) as address, Session() as session:
        (tmp_path / "registries.toml").write_text(f'["x.test"]\nmirrors = ["https://{address}"]')
        hosts = load_registries(tmp_path / "registries.toml")

        async def ping() -> int:
            async with await session.send(
                "GET", f"https://{address}/v2/", tls=hosts.endpoints("x.test")[0].tls
            ) as reply:
                return reply.status

        with pytest.raises(ssl.SSLCertVerificationError):
            await ping()
        file = tmp_path / place.format(address)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(certificate.read_bytes())
        assert await ping() == 200


async def test_a_registry_without_tls_is_reported_with_its_remedy(tmp_path: Path, faulty: Any) -> None:
    async with faulty(tmp_path / "a", plain) as address, Session() as session:
        hosts = registries(tmp_path, f'["x.test"]\nmirrors = ["https://{address}"]')
        remote = Remote(session, hosts.endpoints("x.test")[0], "k")
        with pytest.raises(RegistryUnavailable, match=r"TLS with registry .* failed .*insecure = true"):
            async with remote.request("GET", remote.url("manifests/v1"), "x.test/k"):
                pass


@pytest.mark.parametrize("layout", ["docker", "containerd", "file"])
async def test_a_registry_that_requires_client_certificates(
    layout: str, add: Make, store: ImageStore, tmp_path: Path, faulty: Any, certificate: Path
) -> None:
    key = certificate.with_suffix(".key")
    await add("docker.io/library/kubia:latest")
    async with (
        faulty(tmp_path / "a", plain, server_context(certificate, asks_clients=True)) as address,
        Session() as session,
    ):
        directory = tmp_path / "certs.d" / address
        text = ""
        directory.mkdir(parents=True)
        if layout == "docker":
            for name, source in (("ca.crt", certificate), ("client.cert", certificate), ("client.key", key)):
                (directory / name).write_bytes(source.read_bytes())
        elif layout == "containerd":
            pair = f'ca = "{certificate}"\nclient = [["{certificate}", "{key}"]]\n'
            (directory / "hosts.toml").write_text(f'server = "https://{address}"\n{pair}')
        else:
            text = f'["{address}"]\nca = "{certificate}"\ncert = "{certificate}"\nkey = "{key}"\n'
        hosts = registries(tmp_path, text)
        await Pusher(store, hosts, session).push("kubia", f"{address}/k")
        assert await Puller(ImageStore(tmp_path / "o"), hosts, session).pull(f"{address}/k")


HOSTS = """
server = "https://docker.io"
[host."https://first.test"]
  capabilities = ["pull"]
[host."https://second.test/v2/hub"]
  capabilities = ["pull", "resolve"]
  override_path = true
  [host."https://second.test/v2/hub".header]
    x-team = ["a", "b"]
[host."http://third.test/path"]
  skip_verify = true
[host."https://push.test"]
  capabilities = ["push"]
"""


def test_containerds_hosts(tmp_path: Path) -> None:
    directory = tmp_path / "certs.d/docker.io"
    directory.mkdir(parents=True)
    (directory / "hosts.toml").write_bytes(HOSTS.replace("\n", "\r\n").encode("utf-8-sig"))
    endpoints = registries(tmp_path, "").endpoints("docker.io", Auth("me", "x"))
    assert [endpoint.api for endpoint in endpoints] == [
        "https://first.test/v2",
        "https://second.test/v2/hub",
        "http://third.test/path/v2",
        "https://registry-1.docker.io/v2",
    ]
    assert [endpoint.resolves for endpoint in endpoints] == [False, True, True, True]
    assert endpoints[1].headers == {"x-team": "a, b"}
    assert endpoints[2].tls is False
    assert [endpoint.auth.username for endpoint in endpoints] == ["", "", "", "me"]


@pytest.mark.parametrize("name", ["r.test:5000", "r.test_5000_", "_default"])
def test_names_of_directories(tmp_path: Path, name: str) -> None:
    (tmp_path / "certs.d" / name).mkdir(parents=True)
    (tmp_path / "certs.d" / name / "hosts.toml").write_text('[host."m.test"]\n')
    hosts = registries(tmp_path, "")
    assert [endpoint.api for endpoint in hosts.endpoints("r.test:5000")] == [
        "https://m.test/v2",
        "https://r.test:5000/v2",
    ]
    assert len(hosts.endpoints("localhost:5000")) == 1


@pytest.mark.parametrize(
    ("name", "text", "says"),
    [
        ("hosts.toml", "[", "cannot read"),
        ("hosts.toml", 'host = "x"', r"write each host as \[host"),
        ("hosts.toml", 'capabilities = ["fly"]', "unknown capability fly"),
        ("hosts.toml", 'client = [["a", "b", "c"]]', "pairs of a certificate and its key"),
        ("hosts.toml", 'ca = "nosuch.pem"', r"CA file .*nosuch\.pem"),
        ("client.cert", "", r"client\.cert has no key"),
        ("ca.crt", "no PEM", r"CA file .*ca\.crt"),
    ],
)
def test_errors_in_certs_directories_are_reported(tmp_path: Path, name: str, text: str, says: str) -> None:
    directory = tmp_path / "certs.d/r.test"
    directory.mkdir(parents=True)
    (directory / name).write_text(text)
    with pytest.raises(RegistriesFileError, match=says):
        registries(tmp_path, "").endpoints("r.test")


def basic(user: str, password: str) -> str:
    """The Authorization header for basic authentication."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


@pytest.mark.parametrize("prefix", ["/v2/hub", "/hub", "/api/docker/hub"])
async def test_a_mirror_with_a_path_and_a_login(
    prefix: str, add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    """As in Harbor and Artifactory: the path precedes the repository, or the API root."""
    namespaces: set[str] = set()

    async def harbor(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.headers.get("Authorization") != basic("robot$me", "s3cret"):
            return web.Response(status=401, headers={"WWW-Authenticate": "Basic"})
        before = "/api/docker/hub/v2/" if prefix == "/api/docker/hub" else "/v2/hub/"
        if not request.path.startswith(before):
            return web.Response(text="<html>", content_type="text/html")
        namespaces.add(request.query["ns"])
        rest = request.path.removeprefix(before)
        raise web.HTTPTemporaryRedirect(f"http://{address}/v2/{rest}")

    image = await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", plain) as address, faulty(tmp_path / "m", harbor) as mirror, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/me/kubia:v1")
        own = f'["{mirror}"]\nusername = "robot$me"\npassword = "s3cret"\n'
        both = (
            f'["gone.test"]\nmirrors = ["http://{mirror}{prefix}/"]\n{own}',
            f'["gone.test"]\nmirrors = ["http://robot%24me:s3cret@{mirror}{prefix}"]\n',
        )
        for number, text in enumerate(both):
            puller = Puller(ImageStore(tmp_path / f"o{number}"), registries(tmp_path, text), session)
            assert (await puller.pull("gone.test/me/kubia:v1")).id == image.id
    assert namespaces == {"gone.test"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_file_may_use_common_encodings_and_spellings(tmp_path: Path, encoding: str) -> None:
    text = """
[Registry.K8s.IO]
mirrors = ["http://127.0.0.1:5000"]
ca = ""
password_file = ""

["https://index.docker.io/v1/"]
username = "grün"

[ "localhost:5000" ]
"""
    (tmp_path / "registries.toml").write_bytes(text.replace("\n", "\r\n").encode(encoding))
    hosts = load_registries(tmp_path / "registries.toml")
    assert set(hosts.tables) == {"registry.k8s.io", "docker.io", "localhost:5000"}
    assert hosts.tables["registry.k8s.io"].mirrors == ("http://127.0.0.1:5000",)
    assert hosts.tables["docker.io"].auth.username == "grün"


@pytest.mark.parametrize("tool", ["docker", "containers"])
def test_a_user_without_root_adds_a_ca(
    tool: str, tmp_path: Path, certificate: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    (tmp_path / "registries.toml").touch()
    hosts = load_registries(tmp_path / "registries.toml")
    (endpoint,) = hosts.endpoints("r.test:5000")
    assert (endpoint.tls, endpoint.certificates) == (True, tmp_path / "certs.d/r.test:5000")
    (directory := tmp_path / "config" / tool / "certs.d/r.test:5000").mkdir(parents=True)
    (directory / "ca.crt").write_bytes(certificate.read_bytes())
    assert hosts.endpoints("r.test:5000")[0].tls is not True


async def test_a_login_is_checked(tmp_path: Path, faulty: Any, store: ImageStore) -> None:
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        login = request.headers.get("Authorization")
        if kind == "token" and request.path == "/token":
            assert request.query["account"] == "me"
            good = login == basic("me", "right")
            body = {"token": "T"} if good else {"details": "incorrect username or password"}
            return web.json_response(body, status=200 if good else 401)
        if kind == "open" and login is None:
            return await handler(request)
        if login != ("Bearer T" if kind == "token" else basic("me", "right")):
            challenge = f'Bearer realm="http://{request.host}/token"' if kind == "token" else "Basic"
            return web.Response(status=401, headers={"WWW-Authenticate": challenge})
        return await handler(request)

    async with faulty(tmp_path / "r", guard) as address, Session() as session:
        puller = Puller(store, Registries(), session)
        for auth_kind in ("basic", "token", "open"):
            kind = auth_kind
            await puller.check_login(address, Auth("me", "right"))
            with pytest.raises(RegistryDenied, match="rejected the credentials of user me") as caught:
                await puller.check_login(address, Auth("me", "wr0ng"))
            assert "wr0ng" not in str(caught.value)


async def test_a_password_is_not_sent_unencrypted(tmp_path: Path, faulty: Any, certificate: Path) -> None:
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        return web.Response(status=401, headers={"WWW-Authenticate": 'Bearer realm="http://localhost:1/token"'})

    async with faulty(tmp_path / "r", guard, server_context(certificate)) as address, Session() as session:
        hosts = registries(tmp_path, f'["{address}"]\nca = "{certificate}"')
        remote = Remote(session, hosts.endpoints(address, Auth("me", "x"))[-1], "k")
        with pytest.raises(RegistryError, match="be sent unencrypted"):
            async with remote.request("GET", remote.url("manifests/v1"), "k"):
                pass


async def test_the_environments_proxy_is_used_and_named(
    tmp_path: Path, faulty: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxied_hosts: list[str] = []

    async def proxy(request: web.Request, handler: Handler) -> web.StreamResponse:
        proxied_hosts.append(request.headers["Host"])
        return web.Response()

    hosts = registries(tmp_path, '["x.test"]\nmirrors = ["http://mirror.test"]')
    async with faulty(tmp_path / "r", proxy) as address, Session() as session:
        remote = Remote(session, hosts.endpoints("x.test")[0], "k")
        monkeypatch.setenv("http_proxy", f"http://{address}")
        async with remote.request("GET", remote.url("manifests/v1"), "k"):
            assert proxied_hosts == ["mirror.test"]
        for value, message in (
            ("http://127.0.0.1:1", "the proxy 127.0.0.1:1, which"),
            ("socks5://127.0.0.1:1", "socks5"),
        ):
            monkeypatch.setenv("http_proxy", value)
            with pytest.raises(RegistryError, match=message):
                async with remote.request("GET", remote.url("manifests/v1"), "k"):
                    pass
