"""The permissions that knarr adds to Kubernetes' API server. docs/reference/differences.md gives their reasons."""

import pytest
from support.watch_caches import NODE, feed_of, make

from knarr.control.api import errors
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.api.security.rules import allows
from knarr.control.apiserver.admission import policies
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.requests.request import Request
from knarr.control.kubelet.storage.provisioner import volume_for
from knarr.ctl.local.state.pki import ADDONS_USER, KUBELET_CLIENT_USER
from knarr.ctl.local.upstream import roles
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

RBAC = "rbac.authorization.k8s.io"
APPROVAL = "system:certificates.k8s.io:certificatesigningrequests"
ADDONS = User(ADDONS_USER)


@pytest.fixture(scope="module")
def feed():
    objects = [*roles.objects(has_hollow_nodes=False)]
    for obj in objects:
        set_defaults(obj)
    return feed_of(*objects)


@pytest.mark.parametrize(
    ("user", "expected"),
    [
        (User("ann", ("system:authenticated",)), []),
        (User("system:hollow-nodes"), []),
        (User("system:bootstrap:abcdef", ("system:bootstrappers",)), [f"{APPROVAL}:nodeclient"]),
        (User(KUBELET_CLIENT_USER), ["system:kubelet-api-admin"]),
        (User("system:kube-proxy"), ["knarr:proxy", "knarr:proxy-on-demand"]),
        (ADDONS, ["knarr:addons"]),
        (
            NODE,
            [
                "knarr:node-disk",
                "knarr:node-settings",
                "knarr:proxy",
                "knarr:proxy-on-demand",
                f"{APPROVAL}:selfnodeclient",
            ],
        ),
    ],
)
def test_each_role_is_bound_only_to_its_component(feed, user, expected):
    assert sorted(binding.roleRef.name for binding, _ in rbac.bindings_of(user, "kube-system", feed)) == expected


@pytest.mark.parametrize(
    ("user", "group", "resource", "name", "expected"),
    [
        (NODE, "", "secrets", "s", ""),
        (NODE, "", "pods", "p", ""),
        (NODE, "", "configmaps", "other", ""),
        (NODE, "", "nodes", "n2", "get"),
        (NODE, "", "persistentvolumeclaims", "c", "get"),
        (NODE, "", "persistentvolumes", "v", "get create delete"),
        (ADDONS, "", "secrets", "s", "get"),
        (ADDONS, "", "pods", "p", "get"),
        (ADDONS, "", "configmaps", "other", ""),
        (ADDONS, "", "persistentvolumes", "v", ""),
        (ADDONS, RBAC, "roles", "other", "create"),
        (ADDONS, RBAC, "rolebindings", "other", "create"),
        (ADDONS, RBAC, "clusterroles", "other", ""),
        (ADDONS, RBAC, "clusterrolebindings", "other", ""),
        (ADDONS, "certificates.k8s.io", "signers", "kubernetes.io/kubelet-serving", "approve"),
        (ADDONS, "certificates.k8s.io", "signers", "kubernetes.io/kube-apiserver-client", ""),
    ],
)
def test_nodes_and_addons_cannot_reach_what_others_own(feed, user, group, resource, name, expected):
    rules = [*rbac.rules_for(user, "kube-system", feed)]
    verbs = ("get", "create", "update", "patch", "delete", "bind", "escalate", "approve", "sign")
    assert [
        verb for verb in verbs if any(allows(rule, verb, group, resource, name) for rule in rules)
    ] == expected.split()


@pytest.mark.parametrize(
    ("verb", "node", "change", "expected"),
    [
        ("create", "n1", "", True),
        ("create", "n2", "", False),
        ("create", "n1", "without claimRef", False),
        ("create", "n1", "without persistentVolumeSource", False),
        ("create", "n1", "of another provisioner", False),
        ("delete", "n1", "", True),
        ("delete", "n2", "", False),
        ("delete", "n1", "bound", False),
    ],
)
async def test_the_policy_limits_a_node_to_the_volumes_on_its_disk(feed, tmp_path, verb, node, change, expected):
    claim = make("persistentvolumeclaims", "a/data", "spec: {resources: {requests: {storage: 1Gi}}}")
    volume = volume_for(claim, StorageClass(), node, tmp_path)
    volume.status.phase = "Bound" if change == "bound" else "Released"
    if change.startswith("without"):
        volume.spec.ClearField(change.split()[1])
    if change == "of another provisioner":
        volume.metadata.annotations["pv.kubernetes.io/provisioned-by"] = "nfs"
    objects = (volume, None) if verb == "create" else (None, volume)
    validation = policies.validate(
        Request(verb, by_message(volume), "", volume.metadata.name, NODE, *objects), feed, None
    )
    if expected:
        await validation
    else:
        with pytest.raises(errors.ApiError, match="a node may"):
            await validation
