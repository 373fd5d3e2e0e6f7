"""Relations between objects: ownership, and the path of a request."""

from collections.abc import Callable

from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.tree import tree
from knarr.protos.knarr import insight_pb2 as pb

MANIFESTS = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, uid: d}
spec: {replicas: 1, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: web-a, uid: r, ownerReferences: [{kind: Deployment, name: web, uid: d, controller: true}]}
spec: {replicas: 1, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: web-a-1
  labels: {app: web}
  ownerReferences: [{kind: ReplicaSet, name: web-a, uid: r, controller: true}]
spec: {containers: [{name: a, image: a}]}
status: {phase: Running, podIP: 10.0.0.1, conditions: [{type: Ready, status: "True"}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.7, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /api, pathType: Prefix, backend: {service: {name: none, port: {number: 80}}}}
"""
KINDS = ("deployments", "replicasets", "pods", "services")


def lines(branch: pb.Branch, depth: int = 0) -> list[str]:
    label = " ".join(filter(None, ("." * depth, branch.relation, branch.object.name, branch.state))).strip()
    return [label, *(line for child in branch.children for line in lines(child, depth + 1))]


def test_a_tree_begins_with_the_topmost_owner(make_world: Callable[..., ClusterView]) -> None:
    view = make_world(MANIFESTS)
    expected = ["web 1/1 ready", ". owns web-a 1/1 ready", ".. owns web-a-1 Running"]
    assert lines(tree(view.get("deployments", "default/web"), view, KINDS)) == expected
    assert lines(tree(view.get("pods", "default/web-a-1"), view, KINDS)) == expected


def test_the_tree_of_an_ingress_follows_the_request_path(make_world: Callable[..., ClusterView]) -> None:
    view = make_world(MANIFESTS)
    assert lines(tree(view.get("ingresses", "default/shop"), view, KINDS)) == [
        "shop",
        ". routes shop.test/ to web 10.96.0.7:80",
        ".. sends requests to web-a-1 Running",
        ". routes shop.test/api to none does not exist",
    ]
