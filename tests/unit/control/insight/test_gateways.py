"""Explanations and trees of Gateway API objects. The controller's own functions write the status that they read."""

import json
import shlex
from collections.abc import Iterator
from typing import Any

import pytest
from support.gateway_api import Objects, backend, gateway, listener, manifest, route, tls_secret

from knarr.control.api import meta
from knarr.control.api.cluster.events import LISTEN_FAILED, LISTENING, new_event, reference_to
from knarr.control.api.gateway import names, status
from knarr.control.api.gateway.gateways import resolve_classes, resolve_gateways
from knarr.control.api.gateway.routes import attach_routes
from knarr.control.api.kinds import Kinds
from knarr.control.api.serialization.custom_objects import content_of, set_content
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.overview import overview
from knarr.control.insight.tree import tree
from knarr.control.insight.why import why
from knarr.ctl.insight.tree import render
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import IngressClass

NOW = 1_700_000_000
ROUTES = names.ROUTES["HTTPRoute"]
READY = {"conditions": [{"type": "Ready", "status": "True"}]}
NODE = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}, "status": READY}


def application(key: str, is_ready: bool = True) -> list[Any]:
    labels = {"app": meta.split_key(key)[1]}
    pod = manifest("Pod", key, "v1", containers=[{"name": "a", "image": "a"}], nodeName="a")
    pod["metadata"]["labels"] = labels
    pod["status"] = {
        "phase": "Running",
        "podIP": "10.0.0.1",
        "conditions": [{"type": "Ready", "status": str(is_ready)}],
    }
    ports = [{"port": 80, "targetPort": 8080}]
    return [manifest("Service", key, "v1", selector=labels, clusterIP="10.96.0.7", ports=ports), pod]


class Cluster(Objects):
    """Objects whose status the controller has written."""

    def __init__(self, *manifests: Any, address: str = "10.98.0.1") -> None:
        super().__init__(*application("web"), NODE, *manifests)
        gateways = resolve_gateways(self)
        routes = attach_routes(self, gateways)
        for obj, rejected in resolve_classes(self):
            self.update(obj, status=status.class_status(obj, rejected, ""))
        for item in gateways:
            self.update(item.obj, status=status.gateway_status(item, routes, [address] if address else [], "", ""))
            namespace, name = meta.split_key(item.service_key)
            service = Service(
                metadata={"name": name, "namespace": namespace, "uid": name}, spec={"ports": [{"port": 80}]}
            )
            service.metadata.labels[names.MANAGER_LABEL] = names.MANAGER
            service.metadata.ownerReferences.add(kind="Gateway", name=item.obj.metadata.name, controller=True)
            service.metadata.ownerReferences[0].uid = item.obj.metadata.uid
            self.by_resource["services"][item.service_key] = service
        for item in routes:
            self.update(item.obj, status=status.route_status(item, ""))

    def update(self, obj: Any, **members: Any) -> None:
        set_content(obj, content_of(obj) | members)

    def world(self, *hidden: tuple[str, str]) -> ClusterView:
        """A ClusterView without the (plural, namespace) pairs in ``hidden``."""

        def read(kind: Any, namespace: str) -> list[Any] | None:
            if any(kind.plural == plural and namespace in ("", other) for plural, other in hidden):
                return None
            objects = [
                obj for group in self.by_resource.values() for obj in group.values() if type(obj) is kind.message
            ]
            return [obj for obj in objects if namespace in ("", obj.metadata.namespace)]

        return ClusterView(read, NOW, self.kinds)

    def why(self, resource: str = ROUTES, key: str = "default/shop", *hidden: tuple[str, str]) -> Any:
        return why(self.get(resource, key), self.world(*hidden))

    def fail_to_listen(self, key: str, address: str, age_s: int) -> None:
        service = self.get("services", key)
        reference = reference_to(service)
        event = new_event(reference, "Warning", LISTEN_FAILED, f"Cannot listen on {address}: In use", NOW - age_s, "p")
        self.by_resource["events"] = {"event": event}


def texts(response: Any) -> Iterator[str]:
    """The reasons, without the lists of checks."""
    return (reason.text for reason in response.reasons if not reason.text.startswith(("No problems", "Not checked")))


def weighted(**weights: int) -> Any:
    return route("shop", {"backendRefs": [backend(name, weight=weight) for name, weight in weights.items()]})


def test_a_healthy_route_lists_its_gateway_and_weights() -> None:
    cluster = Cluster(gateway(), *application("canary"), weighted(web=3, canary=1))
    response = cluster.why()
    assert (response.summary, response.is_problem) == ("HTTPRoute shop is accepted by Gateway main.", False)
    assert list(texts(response)) == [
        "Gateway main has the address 10.98.0.1, with listener http (HTTP, port 80).",
        "75% of */: Service web sends requests to 1 pod.",
        "25% of */: Service canary sends requests to 1 pod.",
    ]
    assert response.next[0].command == "ctl url httproute/shop"
    assert not overview(cluster.world(), "").is_problem
    assert "has the addresses of Gateway main" in cluster.why("services", "default/main-knarr").summary


def test_a_route_that_gets_no_requests_names_what_takes_them() -> None:
    assert "HTTPRoute old matches them" in Cluster(gateway(), route("old"), route("shop")).why().summary
    assert not Cluster(gateway(), route("shop"), route("new")).why().is_problem
    both = gateway(listener(), listener("other", 81))
    assert not Cluster(both, route("old", parent={"sectionName": "http"}), route("shop")).why().is_problem
    both = gateway(listener(), listener("exact", hostname="shop.test"))
    shop = route("shop", parent={"sectionName": "http"}, hostnames=["shop.test"])
    assert "they go to the more specific listener exact" in Cluster(both, shop).why().summary


HTTPS = listener("https", 443, secret="cert")
MIRROR = {"filters": [{"type": "RequestMirror"}], "backendRefs": [backend()]}


@pytest.mark.parametrize(
    ("manifests", "summary", "step"),
    [
        ([gateway(key="mian"), route("shop")], "Gateway main, which does not exist", '/name","value":"mian"'),
        ([gateway(key="infra/main"), route("shop")], "which does not exist", '/namespace","value":"infra"'),
        ([gateway(gatewayClassName="nginx"), route("shop")], "its class nginx does not exist", '"value":"knarr"'),
        ([gateway(HTTPS), route("shop")], "Secret default/cert does not exist", "ctl create secret tls cert "),
        ([gateway(listener(secret="infra/cert")), route("shop")], "no ReferenceGrant", "ctl apply -n infra"),
        ([gateway(), route("shop", parent={"sectionName": "htp"})], "no listener with sectionName", '"value":"http"'),
        ([gateway(key="infra/main"), route("shop", parent={"namespace": "infra"})], "allowedRoutes", "main -n infra"),
        ([gateway(), route("shop", MIRROR)], "does not support spec.rules[0].filters[0]", "ctl edit httproute/shop"),
        ([gateway(), weighted(wbe=1)], "Service default/wbe does not exist", '"value":"web"'),
        ([gateway(), route("shop", {"backendRefs": [backend(port=8080)]})], "no TCP port 8080", '"value":80'),
        ([gateway(), weighted(web=0)], "has no backend with a weight above 0", "ctl edit httproute/shop"),
        (
            [gateway(), *application("canary", False), weighted(web=1, canary=1)],
            "50% of */ to Service canary",
            "canary",
        ),
        ([gateway(), manifest("HTTPRoute", "shop")], "it has no parentRefs", "ctl get gateways"),
        ([route("shop", parent={"kind": "ListenerSet"})], "has no status for ListenerSet main", ""),
        (
            [manifest("GatewayClass", "b", controllerName="b.example/b"), gateway(gatewayClassName="b"), route("shop")],
            "GatewayClass b has no status: the controller b.example/b has not processed it",
            "ctl get pods -A",
        ),
    ],
)
def test_a_broken_route_reports_its_cause_and_next_step(manifests: list[Any], summary: str, step: str) -> None:
    cluster = Cluster(*manifests)
    response = cluster.why()
    assert response.is_problem and summary in response.summary
    assert not step or step in response.next[0].command
    assert "HTTPRoute" in [problem.object.kind for problem in overview(cluster.world(), "default").problems]


def test_the_suggested_grant_permits_the_reference() -> None:
    manifests = [gateway(), *application("team/api"), route("shop", {"backendRefs": [backend("team/api")]})]
    grant = json.loads(shlex.split(Cluster(*manifests).why().next[0].command)[1])
    grant["metadata"]["namespace"] = "team"
    assert not Cluster(*manifests, grant).why().is_problem


def test_a_route_is_not_blamed_for_what_does_not_affect_it() -> None:
    shop = weighted(web=1, canary=0)
    shop["spec"]["parentRefs"][0]["sectionName"] = "http"
    cluster = Cluster(gateway(listener(), HTTPS), *application("canary", False), shop)
    assert not cluster.why().is_problem
    assert "listener https" in cluster.why(names.GATEWAYS, "default/main").summary


def test_a_gateway_without_an_address() -> None:
    summary = Cluster(gateway(), route("shop"), address="").why().summary
    assert summary.endswith("Gateway main is not programmed: Service main-knarr has no address yet; see its events.")


def test_an_outdated_or_default_status_is_not_trusted() -> None:
    cluster = Cluster(gateway(), route("shop"))
    cluster.get(ROUTES, "default/shop").metadata.generation = 2
    assert "its status is for generation 1, but its spec is at generation 2" in cluster.why().summary
    pending = {"conditions": [{"type": "Programmed", "status": "Unknown", "message": "Waiting for controller"}]}
    cluster.update(cluster.get(names.GATEWAYS, "default/main"), status=pending)
    assert "has no status" in cluster.why(names.GATEWAYS, "default/main").summary


def test_the_status_of_another_controller_is_followed() -> None:
    cluster = Cluster(gateway(), route("shop", MIRROR))
    ref = {"group": names.GROUP, "kind": "Gateway", "name": "main"}  # the spec has the namespace instead
    conditions = [{"type": "Accepted", "status": "True"}]
    entry = {"parentRef": ref, "controllerName": "b.example/b", "conditions": conditions}
    cluster.update(cluster.get(ROUTES, "default/shop"), status={"parents": [entry]})
    assert not cluster.why().is_problem


@pytest.mark.parametrize(
    "junk", [None, 3, "text", [1], {"parents": [3, {"parentRef": 4}], "conditions": 5, "rules": [7]}]
)
def test_objects_without_a_schema_may_have_any_content(junk: Any) -> None:
    for member in ("spec", "status"):
        cluster = Cluster(gateway(), route("shop"))
        objects = [obj for resource in (ROUTES, names.GATEWAYS, names.CLASSES) for obj in cluster.list(resource)]
        for obj in objects:
            cluster.update(obj, **{member: junk})
            assert why(obj, cluster.world()).summary and tree(obj, cluster.world(), ()).state


def test_objects_that_the_caller_may_not_list_are_neither_shown_nor_reported_missing() -> None:
    shared = gateway(listener(allowedRoutes={"namespaces": {"from": "All"}}), key="infra/main")
    cluster = Cluster(shared, route("shop", parent={"namespace": "infra"}))
    hidden = [("gateways", "infra"), ("services", "infra"), ("gatewayclasses", "")]
    response = cluster.why(ROUTES, "default/shop", *hidden)
    assert not response.is_problem
    assert list(texts(response)) == [
        "Gateway infra/main was not checked: you may not list the Gateways of its namespace.",
        "*/: Service web sends requests to 1 pod.",
    ]
    assert not overview(cluster.world(*hidden), "default").reasons


@pytest.mark.parametrize(("port", "age_s", "is_problem"), [(80, 20, True), (80, 300, False), (81, 20, False)])
def test_a_recent_listen_failure_is_a_problem(port: int, age_s: int, is_problem: bool) -> None:
    backend_ = {"service": {"name": "web", "port": {"number": 80}}}
    cluster = Cluster(
        gateway(),
        route("shop"),
        manifest("Ingress", "shop", "networking.k8s.io/v1", ingressClassName="knarr", defaultBackend=backend_),
        manifest("Service", "kube-system/ingress", "v1", ports=[{"port": 80}]),
    )
    cluster.get("ingresss", "default/shop").status.loadBalancer.ingress.add(ip="10.98.0.1")
    ingress_class = IngressClass(metadata={"name": "knarr"}, spec={"controller": "knarr.dev/ingress"})
    cluster.by_resource["classes"] = {"knarr": ingress_class}
    for key, resource in (("default/main-knarr", ROUTES), ("kube-system/ingress", "ingresss")):
        cluster.fail_to_listen(key, f"10.98.0.1:{port}", age_s)
        for response in (cluster.why(resource), cluster.why("services", key)):
            assert response.is_problem == is_problem
            assert ("could not listen on 10.98.0.1:80 (In use)" in response.summary) == is_problem


@pytest.mark.parametrize(("host", "age_s", "is_problem"), [("", 10, False), ("", 30, True), ("other", 10, True)])
def test_a_later_successful_listen_on_the_same_host_clears_the_problem(host: str, age_s: int, is_problem: bool) -> None:
    cluster = Cluster(gateway(), route("shop"))
    cluster.fail_to_listen("default/main-knarr", "10.98.0.1:80", 20)
    reference = reference_to(cluster.get("services", "default/main-knarr"))
    opened = new_event(reference, "Normal", LISTENING, "Listening on 10.98.0.1:80", NOW - age_s, "p")
    opened.source.host = host
    cluster.by_resource["events"]["opened"] = opened
    assert cluster.why().is_problem == is_problem


def test_a_cluster_without_the_crds() -> None:
    cluster = Cluster()
    cluster.kinds = Kinds()
    assert not overview(cluster.world(), "").is_problem


def test_the_tree_of_a_gateway_and_of_a_route() -> None:
    cluster = Cluster(gateway(listener(), HTTPS), tls_secret("cert"), weighted(web=9, gone=1))
    assert list(render(tree(cluster.get(names.GATEWAYS, "default/main"), cluster.world(), ()))) == [
        "Gateway main  10.98.0.1:80,443",
        "├─ belongs to GatewayClass knarr  accepted",
        "├─ secures listener https with Secret cert",
        "└─ on listener http, https has HTTPRoute shop  ✗ has an invalid reference: BackendNotFound",
        "   ├─ routes 90% of */ to Service web  10.96.0.7:80",
        "   │  └─ sends requests to Pod web  Running",
        "   └─ routes 10% of */ to Service gone  ✗ does not exist",
    ]
    branch = tree(cluster.get(ROUTES, "default/shop"), cluster.world(("services", "default")), ())
    assert [child.state for child in branch.children] == ["10.98.0.1:80,443", "not checked", "not checked"]
