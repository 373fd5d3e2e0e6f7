"""The ClusterTrustBundle with the CA of the API server's certificate."""

from support.signer import SIGNER, certificate

from knarr.control.apiserver.background.serving_bundle import BUNDLES, PREFIX, publish
from knarr.control.apiserver.main import Options, apiserver
from knarr.control.apiserver.objects.reader import select
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle


async def test_the_bundle_follows_the_ca_and_leaves_other_signers_alone(store):
    other = certificate("other")
    old = certificate(start=10**9)
    extended = certificate(start=10**9, lifetime_s=7200)
    async with apiserver(Options((store.url,), "127.0.0.1:1")) as registry:

        async def published(ca):
            await publish(registry, ca)
            return (await registry.list(select(BUNDLES, "", "", ""))).items

        spec = {"signerName": SIGNER, "trustBundle": other}
        await registry.create(ClusterTrustBundle(metadata={"name": "example.com:pods:a"}, spec=spec))
        for ca, expected in ((old, old), (extended, extended), (old, extended)):
            bundles = await published(ca)
            assert [bundle.spec.trustBundle for bundle in bundles] == [other, expected]
        assert bundles[1].metadata.name.startswith(PREFIX)
        bundles[1].spec.trustBundle = other
        await registry.update(bundles[1])
        assert (await published(extended))[1].spec.trustBundle == extended
