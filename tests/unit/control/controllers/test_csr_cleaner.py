"""Certificate signing requests are deleted some time after they are approved or denied."""

import asyncio
import time

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support.waiting import until_async

from knarr.control.client import Client, errors
from knarr.control.controllers.auth.csr_cleaner import CSRCleanerController, expires_at
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest


def test_a_pending_request_expires_after_a_day_and_a_signed_one_after_an_hour() -> None:
    request = CertificateSigningRequest(metadata={"creationTimestamp": {"seconds": 1000}})
    assert expires_at(request) == 1000 + 24 * 3600
    request.status.conditions.add(type="Approved", lastUpdateTime={"seconds": 5000})
    assert expires_at(request) == 5000 + 24 * 3600
    request.status.certificate = b"signed"
    assert expires_at(request) == 5000 + 3600


async def test_finished_requests_are_deleted(client: Client) -> None:
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    pem = csr.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    spec = {"request": pem, "signerName": "example.com/ours", "usages": ["client auth"]}
    for name in ("open", "decided"):
        request = await client.create(CertificateSigningRequest(metadata={"name": name}, spec=spec))
    request.status.conditions.add(type="Denied", status="True")
    await client.update_approval(request)

    env = Environment(client, now=lambda: time.time() + 2 * 3600)
    controller = CSRCleanerController(env)
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(env.run()), tasks.create_task(controller.run())]

        async def only_pending_left() -> bool:
            return [item.metadata.name for item in (await client.list(CertificateSigningRequest)).items] == ["open"]

        await until_async(only_pending_left, retry_on=errors.NotFound)
        for task in running:
            task.cancel()
