"""What ``ctl certificate`` writes when it decides on a request or revokes a user's certificates."""

import json

import pytest
from support.memory_client import MemoryClient

from knarr.ctl.kubectl.access.certificate import _decide, _record_revocations
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import ConfigMap


async def test_a_denied_request_cannot_be_approved():
    client = MemoryClient(CertificateSigningRequest(metadata={"name": "ann"}))
    await _decide(client, ["ann"], "Denied")
    with pytest.raises(CtlError, match="already Denied"):
        await _decide(client, ["ann"], "Approved")
    assert [condition.type for condition in client.all(CertificateSigningRequest)[0].status.conditions] == ["Denied"]


async def test_a_revocation_keeps_those_of_other_users_and_extends_an_earlier_one():
    metadata = {"name": "knarr-revoked", "namespace": "kube-system", "resourceVersion": "1"}
    client = MemoryClient(ConfigMap(metadata=metadata, data={"users.json": '{"ann": 1, "bob": 1}'}))
    await _record_revocations(client, ["bob"])
    revoked = json.loads(client.all(ConfigMap)[0].data["users.json"])
    assert revoked["ann"] == 1 < revoked["bob"]


async def test_a_revocation_creates_a_missing_list_but_does_not_replace_a_malformed_one():
    client = MemoryClient()
    await _record_revocations(client, ["ann"])
    (config_map,) = client.all(ConfigMap)
    config_map.data["users.json"] += ","
    await client.update(config_map)
    with pytest.raises(CtlError, match="malformed"):
        await _record_revocations(client, ["bob"])
    assert client.all(ConfigMap)[0].data == config_map.data
