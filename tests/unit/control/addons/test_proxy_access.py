"""What the proxies, and therefore all nodes, may read on Kubernetes' API server."""

import pytest
from support.gateway_api import Objects, gateway, grant, listener, manifest
from support.memory_client import environment

from knarr.control.addons.proxy_access import (
    CLUSTER,
    ProxyAccessController,
    cluster_role,
    needed_secrets,
    secret_grant,
)
from knarr.control.api.gateway import names
from knarr.control.api.gateway.gateways import resolve_gateways
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass, NetworkPolicy
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, PolicyRule, Role, RoleBinding

CLASSES = [
    IngressClass(metadata={"name": "knarr"}, spec={"controller": "knarr.dev/ingress"}),
    IngressClass(metadata={"name": "nginx"}, spec={"controller": "k8s.io/ingress-nginx"}),
]


def ingress(class_name, secret="tls", namespace="shop", **annotations):
    metadata = {"name": f"of-{class_name}", "namespace": namespace, "annotations": annotations}
    return Ingress(metadata=metadata, spec={"ingressClassName": class_name, "tls": [{"secretName": secret}]})


def reading(*resources, names=()):
    return PolicyRule(verbs=["get", "list", "watch"], apiGroups=[""], resources=resources, resourceNames=names)


def test_the_secrets_of_a_served_ingress_are_needed_in_its_namespace():
    login = {"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users"}
    ingresses = [ingress("knarr", **login), ingress("knarr", "other", "blog")]
    assert needed_secrets(ingresses, CLASSES, []) == {"shop": {"tls", "users"}, "blog": {"other"}}


@pytest.mark.parametrize("class_name", ["nginx", "missing", ""])
def test_the_secrets_of_an_ingress_that_knarr_does_not_serve_are_not_needed(class_name):
    assert needed_secrets([ingress(class_name)], CLASSES, []) == {}


@pytest.mark.parametrize(
    ("manifests", "expected"),
    [
        ([gateway(listener(secret="tls"))], {"default": {"tls"}}),
        ([gateway(listener(secret="vault/tls"))], {}),
        ([gateway(listener(secret="vault/tls")), grant("vault", "Gateway", "Secret")], {"vault": {"tls"}}),
        ([gateway(listener(secret="vault/tls")), grant("vault", "Gateway", "Secret", name="other")], {}),
        ([gateway(listener(secret="vault/tls")), grant("vault", "HTTPRoute", "Secret")], {}),
        ([gateway(listener(secret="vault/tls")), grant("elsewhere", "Gateway", "Secret")], {}),
        ([gateway(listener(secret="tls"), addresses=[{"type": "Hostname"}])], {}),
        (
            [
                manifest("GatewayClass", "other", controllerName="example.com/other"),
                gateway(listener(secret="tls"), gatewayClassName="other"),
            ],
            {},
        ),
    ],
)
def test_a_gateway_needs_only_the_certificates_that_it_may_use_and_serves(manifests, expected):
    assert needed_secrets([], CLASSES, resolve_gateways(Objects(*manifests))) == expected


def test_a_grant_lets_proxies_and_nodes_read_only_the_named_secrets():
    role, binding = secret_grant("shop", {"users", "tls"})
    assert [*role.rules] == [reading("secrets", names=["tls", "users"])]
    assert (role.metadata.namespace, binding.metadata.namespace) == ("shop", "shop")
    assert (binding.roleRef.kind, binding.roleRef.name) == ("Role", role.metadata.name)
    subjects = [(subject.kind, subject.name) for subject in binding.subjects]
    assert subjects == [("User", "system:kube-proxy"), ("Group", "system:nodes")]
    assert secret_grant("shop", set()) is None


def test_pods_and_namespaces_are_readable_only_while_something_selects_them():
    plain = resolve_gateways(Objects(gateway()))
    selecting = resolve_gateways(Objects(gateway(listener(allowedRoutes={"namespaces": {"from": "Selector"}}))))
    assert [*cluster_role([], plain).rules] == []
    assert [*cluster_role([], selecting).rules] == [reading("namespaces")]
    assert [*cluster_role([NetworkPolicy()], plain).rules] == [reading("namespaces", "pods")]


async def reconcile(*objects):
    """Run the controller until its queue is empty, in a cluster without the Gateway API. Return its client."""
    controller = ProxyAccessController(environment(*CLASSES, *objects))
    controller._custom._informers = dict.fromkeys(names.RESOURCES)
    controller.queue.add(CLUSTER)
    while len(controller.queue):
        await controller.sync(await controller.queue.get())
    return controller.client


async def test_the_controller_narrows_a_role_to_what_is_served_now():
    outdated = secret_grant("shop", {"old", "tls"})
    client = await reconcile(
        *outdated, cluster_role([NetworkPolicy()], []), ingress("knarr"), ingress("nginx", "theirs")
    )
    assert [[*role.rules] for role in client.all(Role)] == [[reading("secrets", names=["tls"])]]
    assert [[*role.rules] for role in client.all(ClusterRole)] == [[]]


async def test_the_controller_binds_the_role_of_a_new_ingress():
    client = await reconcile(ingress("knarr"))
    assert (*client.all(Role), *client.all(RoleBinding)) == secret_grant("shop", {"tls"})


@pytest.mark.parametrize("remaining", [[], [ingress("knarr", secret="")], [ingress("nginx")]])
async def test_the_controller_revokes_only_its_own_role_when_no_secret_is_needed(remaining):
    users_role = Role(metadata={"name": "readers", "namespace": "shop"})
    client = await reconcile(*secret_grant("shop", {"tls"}), users_role, *remaining)
    assert (client.all(Role), client.all(RoleBinding)) == ([users_role], [])


async def test_nothing_is_revoked_before_the_gateways_are_known():
    controller = ProxyAccessController(environment(*secret_grant("shop", {"tls"})))
    while len(controller.queue):
        await controller.sync(await controller.queue.get())
    assert not controller.client.deleted
