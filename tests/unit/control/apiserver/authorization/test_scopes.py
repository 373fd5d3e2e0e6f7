"""A permission does not extend to other resources, verbs or namespaces."""

from knarr.protos.k8s.authorization_v1_pb2 import SubjectAccessReview
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.protos.k8s.rbac_v1_pb2 import Role, RoleBinding

NODE = {"user": "system:node:n1", "groups": ["system:nodes"]}


async def is_allowed(client, subject, verb, resource, **attributes):
    spec = subject | {"resourceAttributes": {"verb": verb, "resource": resource, **attributes}}
    return (await client.create(SubjectAccessReview(spec=spec))).status.allowed


async def test_a_network_policy_lets_nodes_list_pods_but_not_secrets(client):
    assert not await is_allowed(client, NODE, "list", "pods")
    await client.create(NetworkPolicy(metadata={"name": "deny", "namespace": "default"}))
    await client.list(NetworkPolicy)  # wait for the caches to sync
    assert await is_allowed(client, NODE, "list", "pods")
    assert not await is_allowed(client, NODE, "list", "secrets")


async def test_a_node_may_update_its_lease_but_not_delete_a_collection(client):
    lease = {"group": "coordination.k8s.io", "namespace": "kube-node-lease", "name": "n1"}
    assert await is_allowed(client, NODE, "update", "leases", **lease)
    assert not await is_allowed(client, NODE, "deletecollection", "leases", **lease)


async def test_a_role_binding_grants_an_existing_role_within_its_namespace(client):
    rule = {"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}
    await client.create(Role(metadata={"name": "reader", "namespace": "default"}, rules=[rule]))
    for name in ("missing", "reader"):
        metadata = {"name": name, "namespace": "default"}
        subjects = [{"kind": "ServiceAccount", "name": "robot"}]
        await client.create(RoleBinding(metadata=metadata, subjects=subjects, roleRef={"kind": "Role", "name": name}))
    await client.list(RoleBinding)  # wait for the caches to sync
    robot, namesake = ({"user": f"system:serviceaccount:{namespace}:robot"} for namespace in ("default", "other"))
    assert await is_allowed(client, robot, "get", "secrets", namespace="default")
    for subject, namespace in ((robot, ""), (robot, "other"), (namesake, "default")):
        assert not await is_allowed(client, subject, "get", "secrets", namespace=namespace)
