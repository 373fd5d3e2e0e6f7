"""The files of podCertificate and clusterTrustBundle volumes, with a real API server."""

import time
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from support.signer import SIGNER, answered, certificate, issued

from knarr.control.kubelet import pod_certificates
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.fetching import fetch_trust_bundles
from knarr.control.kubelet.storage.projection import files_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle, PodCertificateRequest

PATHS = {"credentialBundlePath": "both", "keyPath": "key", "certificateChainPath": "chain"}


def projected(**source):
    return core.Volume(name="v", volumeSource={"projected": {"sources": [source]}})


@pytest.fixture
async def node(client, monkeypatch):
    """A pod with one certificate. ``files()`` sets up its volume, and ``pending()`` lists the unanswered requests."""
    monkeypatch.setattr(pod_certificates, "ANSWER_DELAYS_S", ())
    await client.create(core.Node(metadata={"name": "n1"}))
    await client.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    volume = projected(podCertificate={"signerName": SIGNER, "keyType": "ED25519", **PATHS})
    spec = {"nodeName": "n1", "serviceAccountName": "robot", "securityContext": {"runAsUser": 7}}
    pod = core.Pod(metadata={"name": "web", "namespace": "default", "uid": "u1"}, spec=spec)
    pod.spec.containers.add(name="main")
    state = SimpleNamespace(now=time.time(), events=[], source=volume.volumeSource.projected.sources[0].podCertificate)
    services = SimpleNamespace(client=client, now=lambda: state.now)
    subject = SimpleNamespace(services=services, event=lambda type_, reason, text: state.events.append(reason))
    certificates = pod_certificates.PodCertificates(subject)

    async def files():
        sources = Sources(credentials=await certificates.of(pod, volume))
        written = files_of(pod, volume, sources)
        assert "PRIVATE" not in repr((sources, written, vars(certificates)))
        assert {(file.mode, file.owner) for file in written} == {(0o600, 7)}
        return {file.path: file.content for file in written}

    async def pending():
        return [item for item in (await client.list(PodCertificateRequest)).items if not item.status.conditions]

    async def first_request():
        with pytest.raises(ConfigError, match="has not answered"):
            await files()
        [request] = await pending()
        return request

    state.files, state.pending, state.first_request = files, pending, first_request
    return state


def assert_is_pair(files):
    key = load_pem_private_key(files["key"], None)
    assert x509.load_pem_x509_certificate(files["chain"]).public_key() == key.public_key()
    assert files["both"] == files["key"] + files["chain"]


@pytest.mark.parametrize("key_type", ["ED25519", "ECDSAP521", pytest.param("RSA3072", marks=pytest.mark.slow)])
async def test_the_volume_waits_for_a_certificate_of_its_key(client, node, key_type):
    node.source.keyType = key_type
    node.source.maxExpirationSeconds = 3600
    node.source.userAnnotations["example.com/role"] = "web"
    request = await node.first_request()
    assert await node.first_request() == request
    assert (request.spec.maxExpirationSeconds, request.spec.unverifiedUserAnnotations["example.com/role"]) == (
        3600,
        "web",
    )
    assert request.metadata.ownerReferences[0].uid == request.spec.podUID == "u1"
    await client.update_status(issued(request))
    assert_is_pair(await node.files())


async def test_the_old_certificate_stays_until_one_for_a_new_key_is_issued(client, node):
    await client.update_status(issued(await node.first_request()))
    old = await node.files()
    assert await node.files() == old and not await node.pending()
    node.now += 1900
    assert await node.files() == old and not node.events
    [request] = await node.pending()
    await client.update_status(issued(request, refresh_s=3000))
    new = await node.files()
    assert_is_pair(new)
    assert new["key"] != old["key"]
    node.now += 3600
    await node.files()
    await client.update_status(answered((await node.pending())[0], "Denied"))
    assert await node.files() == new and node.events[-1] == "CertificateExpired"


async def test_a_deleted_request_is_made_again_but_a_denied_one_is_not(client, node):
    first = await node.first_request()
    await client.delete(PodCertificateRequest, first.metadata.name, "default")
    denied = await client.update_status(answered(await node.first_request(), "Denied"))
    with pytest.raises(ConfigError, match=r"answered Denied \(Policy\)"):
        await node.files()
    await client.delete(PodCertificateRequest, denied.metadata.name, "default")
    with pytest.raises(ConfigError, match="Denied"):
        await node.files()
    assert not await node.pending()


async def test_bundles_are_selected_by_name_or_by_signer_and_labels(client):
    a, b, c = map(certificate, "abc")
    for name, signer, text in (("example.com:pods:a", SIGNER, a), ("example.com:pods:b", SIGNER, a + b), ("c", "", c)):
        metadata = {"name": name, "labels": {"is": name[-1]}}
        await client.create(ClusterTrustBundle(metadata=metadata, spec={"signerName": signer, "trustBundle": text}))

    async def content(**source):
        volume = projected(clusterTrustBundle={"path": "ca", **source})
        sources = Sources(trust_bundles=await fetch_trust_bundles(client, volume))
        return files_of(core.Pod(), volume, sources)[0].content.decode()

    assert await content(name="c") == c
    assert await content(signerName=SIGNER, labelSelector={}) == a + b
    assert await content(signerName=SIGNER, labelSelector={"matchLabels": {"is": "a"}}) == a
    for source in ({"name": "d"}, {"signerName": SIGNER}, {"signerName": "example.com/other", "labelSelector": {}}):
        assert await content(**source, optional=True) == ""
        with pytest.raises(ConfigError):
            await content(**source)
