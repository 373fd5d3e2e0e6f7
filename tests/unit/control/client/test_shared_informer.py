"""Controllers start even if the server is older than some of the kinds that they watch."""

import asyncio
from types import SimpleNamespace

from knarr.concurrency.tasks import background
from knarr.control.api import errors
from knarr.control.client.shared_informer import SharedInformer
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle


async def test_a_kind_that_the_server_lacks_counts_as_empty():
    async def not_found(*args, **options):
        raise errors.NotFound("the server could not find the requested resource")

    informer = SharedInformer(SimpleNamespace(list=not_found), ClusterTrustBundle)
    async with background(informer.run()), asyncio.timeout(30):
        await informer.synced()
    assert informer.list() == []
