"""Fixtures: real stores (etcd, raftstore), an apiserver in this process, and a client of it."""

import asyncio
import contextlib
import datetime
import ipaddress
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from support.abilities import require_root
from support.reservations import free_port, reserve_port
from support.stores import store_command

from knarr.control.apiserver.main import Options, apiserver, serve_options
from knarr.control.client import Client
from knarr.raftstore.client import Client as Etcd
from knarr.raftstore.client import op_put
from knarr.rpc.serving import TLS

BUILT_IN = (b"/registry/clusterrole", b"/registry/flowschemas/", b"/registry/prioritylevelconfigurations/")
"""The prefixes of the keys that do not depend on a server's options."""


@pytest.fixture(scope="session")
def workdir() -> Iterator[Path]:
    """A directory with a short path, because Unix socket paths have a length limit."""
    path = Path(tempfile.mkdtemp(prefix="kcp-", dir="/tmp"))
    yield path
    shutil.rmtree(path, ignore_errors=True)


class Store:
    """A store process on its own data directory, restartable."""

    def __init__(self, kind: str, data: Path) -> None:
        self.kind = kind
        self.data = data
        self.reservations = reserve_port(), reserve_port()
        self.client, self.peer = (sock.getsockname()[1] for sock in self.reservations)
        self.url = f"http://127.0.0.1:{self.client}"
        self._process: subprocess.Popen[bytes] | None = None
        self._built_in: list[Any] = []

    def start(self) -> None:
        if self.kind == "etcd" and shutil.which("etcd") is None:
            pytest.skip("etcd is not installed (Debian package etcd-server)")
        if self._process is not None and self._process.poll() is None:
            return
        command = store_command(self.data, self.client, self.peer, self.kind)
        with (self.data.parent / f"{self.data.name}.log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self) -> None:
        """Stop the store with SIGKILL, which it must survive."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    async def wipe(self) -> None:
        """Delete every key and the history, which each new API server would replay, once the store responds."""
        async with Etcd([self.url], timeout_s=60) as etcd:  # the store starts slowly on a busy host
            response = await etcd.delete_range(b"\0", b"\0")
            if response.deleted:
                await etcd.compact(response.header.revision)

    async def reset(self) -> None:
        """Leave only the built-in objects of ``BUILT_IN``, whose creation is most of an API server's first start."""
        await self.wipe()
        async with Etcd([self.url], timeout_s=60) as etcd:
            if self._built_in:
                await etcd.txn(success=self._built_in)
                return
            async with apiserver(Options((self.url,), "127.0.0.1:1")):  # it does not listen
                pass
            everything = await etcd.range(b"\0", b"\0")
        self._built_in = [op_put(kv.key, kv.value) for kv in everything.kvs if kv.key.startswith(BUILT_IN)]
        await self.reset()


class Server:
    """An apiserver in this process."""

    def __init__(
        self,
        store_url: str,
        tls: TLS | None = None,
        kubelet_tls: TLS | None = None,
        rest_listen: str = "",
        signing_key: Path | None = None,
        **options: Any,
    ) -> None:
        self.signing_key = signing_key
        self.options = options
        self.store_url = store_url
        self.tls = tls
        self.kubelet_tls = kubelet_tls
        self.rest_listen = rest_listen
        self.address = f"127.0.0.1:{free_port()}"
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        ready = asyncio.Event()
        options = Options(
            (self.store_url,),
            self.address,
            tls=self.tls,
            kubelet_tls=self.kubelet_tls,
            rest_listen=self.rest_listen,
            signing_key=self.signing_key,
            **self.options,
        )
        self._task = asyncio.create_task(serve_options(options, ready))
        waiting = asyncio.create_task(ready.wait())
        async with asyncio.timeout(60):
            await asyncio.wait([self._task, waiting], return_when=asyncio.FIRST_COMPLETED)
        if self._task.done():
            await self._task
        waiting.cancel()

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task


@pytest.fixture(params=[pytest.param("etcd", marks=pytest.mark.long), "raftstore"])
def store_kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="session")
def stores(workdir: Path) -> Iterator[dict[str, Store]]:
    """One store of each kind for the whole session, started on first use."""
    by_kind = {kind: Store(kind, workdir / kind) for kind in ("etcd", "raftstore")}
    yield by_kind
    for instance in by_kind.values():
        instance.stop()
        for sock in instance.reservations:
            sock.close()


@pytest.fixture
async def store(store_kind: str, stores: dict[str, Store]) -> Store:
    """A running store with only the built-in roles and flow schemas."""
    instance = stores[store_kind]
    instance.start()
    await instance.reset()
    return instance


@pytest.fixture
def new_store(store_kind: str, tmp_path: Path) -> Iterator[Store]:
    """A store that has never been used or compacted."""
    instance = Store(store_kind, tmp_path / "store")
    with instance.reservations[0], instance.reservations[1]:
        instance.start()
        yield instance
        instance.stop()


@pytest.fixture
async def server(store: Store) -> AsyncIterator[Server]:
    instance = Server(store.url)
    await instance.start()
    yield instance
    await instance.stop()


@pytest.fixture
async def client(server: Server) -> AsyncIterator[Client]:
    async with Client(server.address) as connected:
        yield connected


class Authority:
    """A CA that signs certificates for names and groups into a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self._key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test-ca")])
        self._certificate = (
            self._builder(name, name, self._key.public_key())
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            # Python's default TLS context requires these two extensions, and the key identifier in ``issue``.
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()), critical=False)
            .add_extension(x509.KeyUsage(*[False] * 5, True, *[False] * 3), critical=True)  # only keyCertSign
            .sign(self._key, hashes.SHA256())
        )
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(self._certificate.public_bytes(serialization.Encoding.PEM))
        self.ca_key = directory / "ca.key"
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        self.ca_key.write_bytes(self._key.private_bytes(*form))

    @staticmethod
    def _builder(subject: x509.Name, issuer: x509.Name, key: Any) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(minutes=5))
            .not_valid_after(now + datetime.timedelta(days=1))  # the CA must outlast the session
        )

    def issue(self, user: str, *groups: str, host: str = "localhost") -> TLS:
        """A certificate with CN ``user`` and O ``groups``, also valid for ``host`` and 127.0.0.1."""
        key = ec.generate_private_key(ec.SECP256R1())
        attributes = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in groups]
        subject = x509.Name([*attributes, x509.NameAttribute(NameOID.COMMON_NAME, user)])
        names = x509.SubjectAlternativeName([x509.DNSName(host), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
        signed = (
            self._builder(subject, self._certificate.subject, key.public_key())
            .add_extension(names, critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        stem = self._directory / user.replace(":", "-")
        cert = stem.with_suffix(".crt")
        private = stem.with_suffix(".key")
        cert.write_bytes(signed.public_bytes(serialization.Encoding.PEM))
        private.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        return TLS(cert, private, self.ca)


@pytest.fixture(scope="session")
def authority(workdir: Path) -> Authority:
    return Authority(workdir / "pki")


@pytest.fixture
def make_server() -> type[Server]:
    """The Server class, for tests that need a custom configuration."""
    return Server


@pytest.fixture(name="free_port")
def _free_port() -> int:
    """An unused port."""
    return free_port()


@pytest.fixture(scope="session")
def address() -> Iterator[str]:
    """An address on the loopback interface outside 127.0.0.0/8, for servers that stand in for pods."""
    require_root()
    ip = f"198.51.{100 + os.getpid() // 250 % 100}.{1 + os.getpid() % 250}"
    subprocess.run(["ip", "address", "replace", f"{ip}/32", "dev", "lo"], check=True)  # a killed run may leave it
    yield ip
    subprocess.run(["ip", "address", "del", f"{ip}/32", "dev", "lo"], check=True)
