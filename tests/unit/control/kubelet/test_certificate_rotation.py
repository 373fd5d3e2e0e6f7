"""A node renews its certificates, and its connections use the new ones."""

import asyncio
import datetime
import time
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from support.waiting import until_async

from knarr.control.api.security import nodecertificates
from knarr.control.client import Client, errors
from knarr.control.controllers.auth.certificates import CertificateController
from knarr.control.controllers.controller import Environment
from knarr.control.kubelet.node.certificate_rotation import NodeCertificate, run_rotation
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


def write(directory: Path, age: datetime.timedelta) -> NodeCertificate:
    """A certificate of ``age`` that is valid for ten hours."""
    key = nodecertificates.generate_key()
    begin = datetime.datetime.now(datetime.UTC) - age
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "system:node:n")])
    builder = (
        x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
        .serial_number(1).not_valid_before(begin).not_valid_after(begin + datetime.timedelta(hours=10))
        .sign(key, hashes.SHA256())
    )  # fmt: skip
    own = NodeCertificate(directory / "n.crt", directory / "n.key", nodecertificates.CLIENT)
    own.cert.write_bytes(builder.public_bytes(serialization.Encoding.PEM))
    own.key.write_bytes(nodecertificates.to_pem(key))
    return own


def test_a_certificate_is_renewed_after_four_fifths_of_its_lifetime(tmp_path: Path) -> None:
    before = time.time()
    assert before - 1 <= write(tmp_path, datetime.timedelta(0)).renew_at() - 8 * 3600 <= time.time()
    assert write(tmp_path, datetime.timedelta(hours=9)).renew_at() < time.time()


async def test_new_files_replace_the_old_ones(store: Any, make_server: Any, tmp_path: Path, authority: Any) -> None:
    server = make_server(store.url, authority.issue("kube-apiserver", "system:masters"))
    await server.start()
    own = write(tmp_path, datetime.timedelta(hours=9))
    admin = authority.issue("admin", "system:masters")
    async with (
        Client(server.address, tls=admin) as controller,
        Client(server.address, tls=authority.issue("system:node:n", "system:nodes")) as client,
        asyncio.TaskGroup() as tasks,
    ):
        await controller.create(core.Node(metadata={"name": "n"}))  # only a node that exists may renew
        env = Environment(controller)
        signer = CertificateController(env, authority.ca, authority.ca_key)
        running = [tasks.create_task(env.run()), tasks.create_task(signer.run())]
        running.append(tasks.create_task(run_rotation(client, "n", own)))
        await until_async(lambda: own.renew_at() >= time.time(), "the new certificate")
        certificate = x509.load_pem_x509_certificate(own.cert.read_bytes())
        certificate.verify_directly_issued_by(authority._certificate)
        assert certificate.public_key() == serialization.load_pem_private_key(own.key.read_bytes(), None).public_key()
        assert own.key.stat().st_mode & 0o777 == 0o600
        for task in running:
            task.cancel()
    await server.stop()


@pytest.mark.parametrize("copies", [1, 2], ids=["native channel", "grpcio"])
async def test_a_client_reconnects_with_its_renewed_certificate(
    store: Any, make_server: Any, authority: Any, copies: int
) -> None:
    server = make_server(store.url, authority.issue("kube-apiserver", "system:masters"))
    await server.start()
    tls = authority.issue("renewed", "nobody")
    async with Client([server.address] * copies, tls=tls) as client:
        with pytest.raises(errors.Forbidden):
            await client.list(core.Node)
        await server.stop()
        authority.issue("renewed", "system:masters")
        await server.start()
        assert not (await client.list(core.Node)).items
    await server.stop()


def test_a_certificate_from_the_future_is_renewed_at_once(tmp_path: Path) -> None:
    assert write(tmp_path, -datetime.timedelta(hours=2)).renew_at() < time.time()
