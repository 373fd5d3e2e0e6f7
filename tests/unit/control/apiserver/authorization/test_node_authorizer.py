"""What a node and a proxy may read and write. Source: Kubernetes' reference "Using Node Authorization"."""

from pathlib import Path

import pytest
import yaml
from support.gateway_api import Objects, gateway, listener
from support.watch_caches import feed_of, make, put, remove

from knarr.control.api.codec import from_json
from knarr.control.apiserver.auth import node_authorizer
from knarr.control.apiserver.auth.node_authorizer import is_node_allowed, is_proxy_allowed
from knarr.control.apiserver.requests.request import Attributes

OBJECTS = [*map(from_json, yaml.load(Path(__file__).with_name("objects.yaml").read_text(), yaml.CSafeLoader))]
VERBS = ("get", "list", "watch", "create", "update", "patch", "delete", "deletecollection")
READ = "get list watch"
TLS = "type=kubernetes.io/tls"
CLASSES = [
    make("ingressclasses", "knarr", "spec: {controller: knarr.dev/ingress}"),
    make("ingressclasses", "nginx", "spec: {controller: k8s.io/ingress-nginx}"),
]


def verbs(feed, resource, key="", selector="", node="n1"):
    """The verbs that a node may use. ``resource`` is ``plural[/subresource] [group]``."""
    resource, _, group = resource.partition(" ")
    namespace, _, name = key.rpartition("/")
    requests = (Attributes(verb, resource, group, namespace, name, selector) for verb in VERBS)
    return " ".join(request.verb for request in requests if is_node_allowed(node, request, feed))


@pytest.fixture(scope="module")
def cluster():
    return feed_of(*OBJECTS)


@pytest.mark.parametrize(
    ("resource", "key", "expected"),
    [
        *(("secrets", key, READ) for key in ("a/mounted", "a/variable", "a/pull", "b/stage")),
        *(("secrets", key, "") for key in ("a/unused", "b/mounted", "b/expand", "a/stage", "a/robot", "a/", "")),
        ("configmaps", "a/mounted", READ),
        ("configmaps", "a/variable", ""),
        ("configmaps", "kube-system/knarr-revoked", ""),
        ("serviceaccounts", "a/robot", "get"),
        ("serviceaccounts", "a/boss", ""),
        ("serviceaccounts/token", "a/robot", "create"),
        ("serviceaccounts/token", "a/boss", ""),
        ("serviceaccounts/token", "b/robot", ""),
        ("pods", "a/own", f"{READ} create delete"),
        ("pods", "b/other", "create delete"),
        ("pods", "a/missing", "create delete"),
        ("pods/exec", "a/own", ""),
        ("persistentvolumeclaims", "a/data", "get"),
        ("persistentvolumeclaims", "b/data", ""),
        ("persistentvolumeclaims/status", "a/data", "update patch"),
        ("persistentvolumeclaims/status", "b/data", ""),
        ("persistentvolumes", "disk", "get create delete"),
        ("persistentvolumes", "foreign", "create delete"),
        ("leases coordination.k8s.io", "kube-node-lease/n1", "get create update patch delete"),
        ("leases coordination.k8s.io", "kube-node-lease/n2", "create"),
        ("leases coordination.k8s.io", "kube-system/kube-scheduler", "create"),
        ("leases coordination.k8s.io", "a/n1", ""),
        ("csinodes storage.k8s.io", "n1", "get create update patch delete"),
        ("csinodes storage.k8s.io", "n2", "create"),
        ("volumeattachments storage.k8s.io", "to-n1", "get"),
        ("volumeattachments storage.k8s.io", "to-n2", ""),
        ("resourceslices resource.k8s.io", "of-n2", "create"),
        ("resourceclaims resource.k8s.io", "a/gpu", ""),
        ("secrets example.com", "a/mounted", ""),
    ],
)
def test_a_node_has_access_only_to_its_own_objects_and_those_of_its_pods(cluster, resource, key, expected):
    assert verbs(cluster, resource, key) == expected


@pytest.mark.parametrize(
    ("resource", "field", "own", "other"),
    [
        ("pods", "spec.nodeName", f"{READ} create delete", "create delete"),
        ("persistentvolumeclaims", "nodeName", "list watch", ""),
        ("persistentvolumes", "nodeName", "list watch create delete", "create delete"),
        ("resourceslices resource.k8s.io", "spec.nodeName", "list watch create deletecollection", "create"),
    ],
)
def test_a_list_must_select_the_node(cluster, resource, field, own, other):
    assert verbs(cluster, resource, selector=f"{field}=n1") == own
    assert {verbs(cluster, resource, selector=text) for text in ("", f"{field}=n2", f"{field}!=n1")} == {other}


def test_access_lasts_while_a_pod_on_the_node_uses_the_secret():
    def pod(node, secret, **metadata):
        return make("pods", "a/web", f"spec: {{nodeName: {node}, imagePullSecrets: [{{name: {secret}}}]}}", **metadata)

    def readable():
        return [name for name in ("one", "two") if verbs(feed, "secrets", f"a/{name}")]

    feed = feed_of(pod("n1", "one"))
    assert readable() == ["one"]
    put(feed, pod("n1", "two"))
    assert readable() == ["two"]
    remove(feed, pod("n1", "two"))
    put(feed, pod("n2", "two"))
    assert readable() == []
    put(feed, pod("n1", "one", annotations={"kubernetes.io/config.mirror": "x"}))
    assert readable() == []


def test_a_volume_of_an_earlier_claim_with_the_same_name_grants_nothing():
    volume = "spec: {claimRef: {namespace: a, name: data, uid: old}, csi: {nodeStageSecretRef: {name: key}}}"
    feed = feed_of(*OBJECTS, make("persistentvolumes", "disk", volume))
    assert verbs(feed, "secrets", "a/key") == ""
    put(feed, make("persistentvolumes", "disk", volume.replace("uid: old", "uid: ''")))
    assert verbs(feed, "secrets", "a/key") == READ


def test_a_node_of_an_earlier_release_has_no_wider_permissions(cluster):
    for node in ("old", "n1", "unregistered"):
        assert verbs(cluster, "secrets", selector=TLS, node=node) == ""
        assert verbs(cluster, "persistentvolumeclaims", node=node) == ""


@pytest.mark.parametrize(
    ("class_name", "key", "selector", "expected"),
    [
        ("knarr", "a/tls", TLS, READ),
        ("knarr", "a/tls", "", ""),
        ("knarr", "a/tls", "type=Opaque", ""),
        ("knarr", "a/other", TLS, ""),
        ("knarr", "b/tls", TLS, ""),
        ("knarr", "tls", TLS, ""),
        ("knarr", "a/", TLS, ""),
        ("nginx", "a/tls", TLS, ""),
        ("missing", "a/tls", TLS, ""),
    ],
)
def test_a_proxy_reads_only_the_certificate_of_an_ingress_that_it_serves(class_name, key, selector, expected):
    ingress = make("ingresses", "a/web", f"spec: {{ingressClassName: {class_name}, tls: [{{secretName: tls}}]}}")
    feed = feed_of(*CLASSES, ingress)
    assert verbs(feed, "secrets", key, selector) == expected
    assert verbs(feed, "configmaps", key, selector) == verbs(feed, "secrets example.com", key, selector) == ""


def test_a_proxy_reads_only_the_certificate_of_a_gateway(monkeypatch):
    objects = Objects(gateway(listener(secret="tls")))
    monkeypatch.setattr(node_authorizer, "_GatewayObjects", lambda feed: objects)
    feed = feed_of()
    assert verbs(feed, "secrets", "default/tls", TLS) == READ
    for key, selector in (("default/tls", ""), ("default/other", TLS), ("a/tls", TLS)):
        assert verbs(feed, "secrets", key, selector) == ""
    assert verbs(feed, "namespaces") == ""


@pytest.mark.parametrize("resource", ["pods", "namespaces"])
def test_a_proxy_lists_pods_and_namespaces_only_while_there_is_a_network_policy(resource):
    policy = feed_of(make("networkpolicies", "a/deny"))
    assert not is_proxy_allowed(Attributes("list", resource), feed_of())
    assert is_proxy_allowed(Attributes("list", resource), policy)
    assert not is_proxy_allowed(Attributes("delete", resource), policy)
    assert not is_proxy_allowed(Attributes("list", "secrets"), policy)
