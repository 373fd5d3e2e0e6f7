"""Which serving certificates of kubelets are approved on Kubernetes' control plane, whose signer keeps every name."""

import pytest
from support.memory_client import environment

from knarr.control.addons.serving_approver import ServingApprover, decide
from knarr.control.api.security.nodecertificates import CLIENT, SERVING, generate_key, request_for
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import Node, Service

KEY = generate_key()
API = Service(metadata={"name": "kubernetes", "namespace": "default"}, spec={"clusterIPs": ["10.96.0.1", "fd00::1"]})
NODES = [
    Node(metadata={"name": name}, status={"addresses": [{"type": "InternalIP", "address": address}]})
    for name, address in (("a", "192.0.2.1"), ("b", "192.0.2.2"))
]


def request(*hosts, user="system:node:a", signer=SERVING):
    csr = request_for("a", signer, KEY, hosts)
    csr.spec.username = user
    return csr


def decisions(csr):
    return [(condition.type, condition.status) for condition in csr.status.conditions]


def test_a_node_gets_a_certificate_for_its_own_name_and_address():
    assert decisions(decide(request("a", "192.0.2.1"), NODES, API)) == [("Approved", "True")]


@pytest.mark.parametrize(
    "host", ["10.96.0.1", "fd00::1", "kubernetes.default.svc", "127.0.0.1", "::1", "localhost", "192.0.2.2", "b"]
)
def test_a_node_gets_no_certificate_for_the_api_server_or_another_node(host):
    assert decisions(decide(request("a", host), NODES, API)) == [("Denied", "True")]


def test_only_the_node_itself_may_request_its_certificate():
    assert decisions(decide(request("a", user="system:node:b"), NODES, API)) == [("Denied", "True")]


def test_requests_for_other_signers_and_decided_requests_are_left_alone():
    denied = request("a")
    denied.status.conditions.add(type="Denied", status="True")
    assert decide(denied, NODES, API) is None
    assert decide(request(signer=CLIENT), NODES, API) is None


@pytest.mark.parametrize(
    ("host", "services", "expected"),
    [
        ("192.0.2.1", [API], [("Approved", "True")]),
        ("192.0.2.2", [API], [("Denied", "True")]),
        ("10.96.0.1", [API], [("Denied", "True")]),
        ("10.96.0.1", [], []),
    ],
)
async def test_the_controller_decides_only_while_it_knows_the_address_of_the_api(host, services, expected):
    csr = request(host)
    approver = ServingApprover(environment(csr, *NODES, *services))
    await approver.sync(csr.metadata.name)
    assert decisions(*approver.client.all(CertificateSigningRequest)) == expected
