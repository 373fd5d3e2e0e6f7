"""Who may attest for a signer, answer in its name, and ask it for a pod's certificate."""

import pytest
from support.signer import SIGNER, answered
from support.watch_caches import NODE, feed_of, granting, make

from knarr.control.api import meta
from knarr.control.api.errors import Forbidden, Invalid
from knarr.control.api.kinds import by_message
from knarr.control.apiserver.admission import admission, plugins
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.auth.default_roles import built_in
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.requests.request import Attributes, Request

GROUP = "certificates.k8s.io"
SOURCE = f"{{podCertificate: {{signerName: {SIGNER}}}}}"


def pod(name, node="n1", source=SOURCE, **metadata):
    volumes = f"[{{name: v, projected: {{sources: [{source}]}}}}]"
    return make(
        "pods", f"a/{name}", f"spec: {{nodeName: {node}, serviceAccountName: robot, volumes: {volumes}}}", **metadata
    )


def pod_request(pod="web", name="r", **changes):
    request = make("podcertificaterequests", f"a/{name}")
    spec = {"signerName": SIGNER}
    for subject, value in {"pod": pod, "serviceAccount": "robot", "node": "n1"}.items():
        spec |= {f"{subject}Name": value, f"{subject}UID": f"uid-{value}"}
    request.spec.CopyFrom(type(request.spec)(**spec | changes))
    return request


MIRROR = {"annotations": {"kubernetes.io/config.mirror": "x"}}
CLUSTER = feed_of(
    *(make("nodes", name) for name in ("n1", "n2")),
    *(make("serviceaccounts", f"a/{name}") for name in ("robot", "boss")),
    *(pod("web"), pod("far", "n2"), pod("plain", source="{}"), pod("mirror", **MIRROR)),
    *(pod_request(name="own"), pod_request(name="other", nodeName="n2")),
    *granting("attester", f"attest {GROUP} signers {SIGNER}"),
    *granting("signer", f"sign {GROUP} signers {SIGNER}"),
    *granting("domain", f"attest {GROUP} signers example.com/*", f"sign {GROUP} signers example.com/*"),
    *granting("stranger", f"* {GROUP} signers example.com/other", f"* {GROUP} signers example.org/*"),
    *granting(NODE.name, f"request-serviceaccounts-podcertificate-signer {GROUP} example.com:mesh robot"),
    *built_in(),
)
USERS = ("attester", "signer", "domain", "stranger")


def is_admitted(user, new, old=None, subresource=""):
    metadata = new.metadata
    verb = "create" if old is None else "update"
    request = Request(verb, by_message(new), metadata.namespace, metadata.name, user, new, old, subresource)
    try:
        admission.run_hooks(admission.CHECKING_HOOKS, plugins.IN_CLUSTER, request, CLUSTER)
    except Forbidden, Invalid:
        return False
    return True


def admitted(*write):
    return tuple(name for name in USERS if is_admitted(User(name, ()), *write))


def test_only_an_attester_writes_the_bundles_of_a_signer():
    old = make("clustertrustbundles", "example.com:pods:a", f"spec: {{signerName: {SIGNER}, trustBundle: a}}")
    replaced, labeled, finalized = (meta.copy_of(old) for _ in range(3))
    replaced.spec.trustBundle = "b"
    labeled.metadata.labels["live"] = "true"
    finalized.metadata.finalizers.append("orphan")
    assert admitted(old) == admitted(replaced, old) == admitted(labeled, old) == ("attester", "domain")
    assert admitted(finalized, old) == admitted(make("clustertrustbundles", "unsigned")) == USERS


@pytest.mark.parametrize("decision", ["Issued", "Denied", "Failed"])
def test_only_a_signer_answers_a_request(decision):
    assert admitted(answered(pod_request(), decision), pod_request(), "status") == ("signer", "domain")


@pytest.mark.parametrize(
    "changes",
    [
        *({"pod": name} for name in ("far", "plain", "mirror", "missing")),
        *({f"{subject}UID": "earlier"} for subject in ("pod", "serviceAccount", "node")),
        {"pod": "far", "nodeName": "n2", "nodeUID": "uid-n2"},
        {"nodeName": "n2"},
        {"serviceAccountName": "boss", "serviceAccountUID": "uid-boss"},
        {"signerName": "example.com/other"},
    ],
    ids=str,
)
def test_a_node_requests_only_the_certificates_that_its_pods_ask_for(changes):
    assert is_admitted(NODE, pod_request())
    assert not is_admitted(NODE, pod_request(**changes))


def test_an_administrator_can_allow_a_signer_that_the_pod_does_not_mount():
    assert is_admitted(NODE, pod_request("plain", signerName="example.com/mesh"))
    assert not is_admitted(NODE, pod_request("far", signerName="example.com/mesh"))


def test_a_node_cannot_change_a_request():
    assert not is_admitted(NODE, pod_request(), pod_request())


@pytest.mark.parametrize(("source", "expected"), [("{}", True), (SOURCE, False), ("{clusterTrustBundle: {}}", False)])
def test_a_mirror_pod_mounts_no_certificates(source, expected):
    owner = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "uid-n1", "controller": True}
    mirror = pod("static", source=source, ownerReferences=[owner], **MIRROR)
    mirror.spec.serviceAccountName = ""
    assert is_admitted(NODE, mirror) == expected


def verbs(user, resource, namespace="", name="", selector=""):
    candidates = ("get", "list", "watch", "create", "update", "patch", "delete", "deletecollection")
    requests = (Attributes(verb, resource, GROUP, namespace, name, selector) for verb in candidates)
    return " ".join(request.verb for request in requests if is_allowed(user, request, CLUSTER))


def test_a_node_reads_only_its_own_requests():
    assert verbs(NODE, "podcertificaterequests", "a", "own") == "get create"
    assert verbs(NODE, "podcertificaterequests", "a", "other") == "create"
    assert verbs(NODE, "podcertificaterequests", selector="spec.nodeName=n1") == "list watch create"
    assert verbs(NODE, "podcertificaterequests", selector="spec.nodeName=n2") == "create"
    assert verbs(NODE, "podcertificaterequests/status", "a", "own") == ""


def test_nodes_and_service_accounts_read_bundles():
    account = User("system:serviceaccount:a:robot", ("system:serviceaccounts",))
    assert verbs(NODE, "clustertrustbundles") == verbs(account, "clustertrustbundles") == "get list watch"
    assert verbs(User("someone", ("system:authenticated",)), "clustertrustbundles") == ""
    assert verbs(account, "podcertificaterequests", "a") == ""
