"""``describe`` against golden text."""

import time
from collections.abc import Callable
from typing import Any

import pytest

from knarr.control.api.describers import addresses
from knarr.control.api.describers.config import describe_config_map
from knarr.control.api.describers.generic import describe_object, title
from knarr.control.api.describers.job import describe_job
from knarr.control.api.describers.pod import describe_pod
from knarr.control.api.describers.rbac import describe_binding, describe_role, describe_service_account
from knarr.control.api.describers.service import describe_service
from knarr.control.api.describers.workload import describe_replicas
from knarr.ctl.lib.printing import tabwriter

Manifest = Callable[[str], Any]


@pytest.fixture(autouse=True)
def utc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()


def test_a_pod(make_pod: Callable[..., Any], manifest: Manifest, now_s: float) -> None:
    pod = make_pod(
        '{phase: Running, podIP: 10.244.0.5, podIPs: [{ip: 10.244.0.5}], hostIP: 192.0.2.7, startTime: "CREATED", '
        "qosClass: Burstable, conditions: [{type: Ready, status: 'True'}], "
        "containerStatuses: [{name: kubia, ready: true, "
        'restartCount: 0, image: "", imageID: sha256:1, containerID: "knarr://1", '
        'state: {running: {startedAt: "CREATED"}}}]}',
        spec=", serviceAccountName: default, "
        "tolerations: [{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 300}]",
    )
    pod.spec.containers[0].resources.requests["cpu"].string = "100m"
    pod.spec.containers[0].ports.add(containerPort=8080, protocol="TCP")
    event = manifest("""
apiVersion: v1
kind: Event
metadata: {name: e}
involvedObject: {}
type: Normal
reason: Scheduled
source: {component: scheduler}
message: assigned
lastTimestamp: "CREATED"
""")
    assert (
        "\n" + tabwriter.layout(describe_pod(pod, [event], now_s))
        == """
Name:             kubia-x
Namespace:        default
Service Account:  default
Node:             node-1/192.0.2.7
Start Time:       Tue, 14 Nov 2023 22:10:00 +0000
Labels:           run=kubia
Annotations:      <none>
Status:           Running
IP:               10.244.0.5
IPs:
  IP:  10.244.0.5
Containers:
  kubia:
    Container ID:   knarr://1
    Image:          kubia
    Image ID:       sha256:1
    Port:           8080/TCP
    Host Port:      0/TCP
    State:          Running
      Started:      Tue, 14 Nov 2023 22:10:00 +0000
    Ready:          True
    Restart Count:  0
    Requests:
      cpu:        100m
    Environment:  <none>
    Mounts:       <none>
Conditions:
  Type           Status
  Ready          True\x20
Volumes:         <none>
QoS Class:       Burstable
Node-Selectors:  <none>
Tolerations:     a:NoExecute op=Exists for 300s
Events:
  Type    Reason     Age    From       Message
  ----    ------     ----   ----       -------
  Normal  Scheduled  3m20s  scheduler  assigned
"""
    )


def test_a_replication_controller(manifest: Manifest, make_pod: Callable[..., Any], now_s: float) -> None:
    rc = manifest("""
apiVersion: v1
kind: ReplicationController
metadata: {name: kubia, namespace: default, labels: {run: kubia}}
spec:
  replicas: 3
  selector: {run: kubia}
  template:
    metadata: {labels: {run: kubia}, annotations: {restarted: now}}
    spec: {containers: [{name: kubia, image: kubia, ports: [{containerPort: 8080, protocol: TCP}]}]}
status: {replicas: 2}
""")
    pods = [make_pod("{phase: Running}"), make_pod("{phase: Pending}")]
    assert (
        "\n" + tabwriter.layout(describe_replicas(rc, pods, [], now_s))
        == """
Name:         kubia
Namespace:    default
Selector:     run=kubia
Labels:       run=kubia
Annotations:  <none>
Replicas:     2 current / 3 desired
Pods Status:  1 Running / 1 Waiting / 0 Succeeded / 0 Failed
Pod Template:
  Labels:       run=kubia
  Annotations:  restarted: now
  Containers:
   kubia:
    Image:         kubia
    Port:          8080/TCP
    Host Port:     0/TCP
    Environment:   <none>
    Mounts:        <none>
  Volumes:         <none>
  Node-Selectors:  <none>
  Tolerations:     <none>
Events:            <none>
"""
    )


def test_a_service(manifest: Manifest, now_s: float) -> None:
    service = manifest("""
apiVersion: v1
kind: Service
metadata: {name: kubia-http, namespace: default, labels: {run: kubia}}
spec:
  type: LoadBalancer
  clusterIP: 10.96.0.2
  clusterIPs: [10.96.0.2]
  ipFamilies: [IPv4]
  ipFamilyPolicy: SingleStack
  selector: {run: kubia}
  ports: [{port: 8080, targetPort: 8080, nodePort: 30123, protocol: TCP}]
  externalTrafficPolicy: Cluster
status: {loadBalancer: {ingress: [{ip: 10.98.0.1}]}}
""")
    endpoints = manifest("""
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kubia-http-x}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints:
- {addresses: [10.244.0.5], conditions: {ready: true}}
- {addresses: [10.244.0.6], conditions: {ready: false}}
""")
    assert (
        "\n" + tabwriter.layout(describe_service(service, [endpoints], [], now_s))
        == """
Name:                     kubia-http
Namespace:                default
Labels:                   run=kubia
Annotations:              <none>
Selector:                 run=kubia
Type:                     LoadBalancer
IP Family Policy:         SingleStack
IP Families:              IPv4
IP:                       10.96.0.2
IPs:                      10.96.0.2
LoadBalancer Ingress:     10.98.0.1
Port:                     <unset>  8080/TCP
TargetPort:               8080/TCP
NodePort:                 <unset>  30123/TCP
Endpoints:                10.244.0.5:8080
Session Affinity:         None
External Traffic Policy:  Cluster
Events:                   <none>
"""
    )


def test_a_config_map_shows_its_entries(manifest: Manifest, now_s: float) -> None:
    config = manifest("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x, namespace: default}\ndata: {a.b: c}")
    assert tabwriter.layout(describe_config_map(config, [], now_s)) == (
        "Name:         x\nNamespace:    default\nLabels:       <none>\nAnnotations:  <none>\n\n"
        "Data\n====\na.b:\n----\nc\n\n\nBinaryData\n====\n\nEvents:  <none>\n"
    )


def test_any_other_kind_shows_its_fields(manifest: Manifest, now_s: float) -> None:
    role = manifest(
        "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: x, namespace: default, uid: u}\n"
        "rules: [{verbs: [get], resources: [pods]}]"
    )
    text = tabwriter.layout(describe_object(role, None, now_s))
    assert "Kind:         Role\nMetadata:\n" in text and "  UID:" in text
    assert "Rules:\n  Resources:\n    pods\n  Verbs:\n    get\n" in text


@pytest.mark.parametrize(
    ("key", "name"),
    [("podCIDR", "Pod CIDR"), ("apiVersion", "API Version"), ("hostIPs", "Host I Ps"), ("app.io/x", "app.io/x")],
)
def test_field_names_are_spelled_out(key: str, name: str) -> None:
    assert title(key) == name


def test_a_completed_job(manifest: Manifest, now_s: float) -> None:
    job = manifest("""
apiVersion: batch/v1
kind: Job
metadata: {name: pi, namespace: default, ownerReferences: [{kind: CronJob, name: daily, controller: true}]}
spec:
  parallelism: 2
  completions: 99
  completionMode: Indexed
  activeDeadlineSeconds: 60
  template: {spec: {volumes: [{name: v, downwardAPI: {items: [{path: l, fieldRef: {fieldPath: metadata.labels}}]}}]}}
status:
  startTime: "CREATED"
  completionTime: "2023-11-14T22:11:30Z"
  succeeded: 36
  completedIndexes: 1,3,5,7,9,11,13,15,17,19,21,23,25,27,29,31,33,35,37,39,41,43,45,47,49
""")
    assert (
        "\n" + tabwriter.layout(describe_job(job, [], now_s))
        == """
Name:                     pi
Namespace:                default
Selector:                 <none>
Labels:                   <none>
Annotations:              <none>
Controlled By:            CronJob/daily
Parallelism:              2
Completions:              99
Completion Mode:          Indexed
Suspend:                  false
Backoff Limit:            0
Start Time:               Tue, 14 Nov 2023 22:10:00 +0000
Completed At:             Tue, 14 Nov 2023 22:11:30 +0000
Duration:                 90s
Active Deadline Seconds:  60s
Pods Statuses:            0 Active (0 Ready) / 36 Succeeded / 0 Failed
Completed Indexes:        1,3,5,7,9,11,13,15,17,19,21,23,25,27,29,31,33,35,37,...
Pod Template:
  Labels:  <none>
  Volumes:
    v:
      Type:  DownwardAPI (a volume populated by information about the pod)
      Items:
        metadata.labels -> l
  Node-Selectors:  <none>
  Tolerations:     <none>
Events:            <none>
"""
    )


def test_a_role_lists_each_resource_with_all_verbs(manifest: Manifest, now_s: float) -> None:
    role = manifest("""
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: reader}
rules:
- {apiGroups: [""], resources: [pods, pods/log], verbs: [get, list]}
- {apiGroups: [""], resources: [pods], verbs: [list, watch]}
- {apiGroups: [apps], resources: [deployments/scale], resourceNames: [web], verbs: [get]}
- {nonResourceURLs: [/api, /api/*], verbs: [get]}
""")
    assert (
        tabwriter.layout(describe_role(role, None, now_s))
        == """\
Name:         reader
Labels:       <none>
Annotations:  <none>
PolicyRule:
  Resources               Non-Resource URLs  Resource Names  Verbs
  ---------               -----------------  --------------  -----
  pods                    []                 []              [get list watch]
  pods/log                []                 []              [get list]
                          [/api/*]           []              [get]
                          [/api]             []              [get]
  deployments.apps/scale  []                 [web]           [get]
"""
    )


def test_a_role_binding_and_a_service_account(manifest: Manifest, now_s: float) -> None:
    binding = manifest("""
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: read, namespace: team}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reader}
subjects: [{kind: ServiceAccount, name: robot, namespace: team}]
""")
    assert tabwriter.layout(describe_binding(binding, None, now_s)).endswith("""
Role:
  Kind:  ClusterRole
  Name:  reader
Subjects:
  Kind            Name   Namespace
  ----            ----   ---------
  ServiceAccount  robot  team
""")
    account = manifest(
        "apiVersion: v1\nkind: ServiceAccount\nmetadata: {name: robot, namespace: team}\n"
        "imagePullSecrets: [{name: a}, {name: b}]"
    )
    assert (
        tabwriter.layout(describe_service_account(account, [], now_s))
        == """\
Name:                robot
Namespace:           team
Labels:              <none>
Annotations:         <none>
Image pull secrets:  a
                     b
Events:              <none>
"""
    )


def test_endpoint_slices_ingress_classes_ip_addresses_and_service_cidrs(manifest: Manifest, now_s: float) -> None:
    endpoint_slice = manifest("""
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: team}
addressType: IPv4
ports: [{name: "", port: 8080, protocol: TCP}]
endpoints:
- {addresses: [10.244.0.5], conditions: {ready: false}, nodeName: n1, targetRef: {kind: Pod, name: web-x}}
""")
    assert tabwriter.layout(addresses.describe_slice(endpoint_slice, [], now_s)).endswith("""
AddressType:  IPv4
Ports:
  Name     Port  Protocol
  ----     ----  --------
  <unset>  8080  TCP
Endpoints:
  - Addresses:  10.244.0.5
    Conditions:
      Ready:    false
    Hostname:   <unset>
    TargetRef:  Pod/web-x
    NodeName:   n1
    Zone:       <unset>
Events:         <none>
""")
    texts = {
        "kind: IngressClass\nspec: {controller: a/b, parameters: {kind: Set, name: s}}": "Controller:   a/b",
        "kind: IPAddress\nspec: {parentRef: {resource: services, name: web}}": "  Resource:   services",
        "kind: ServiceCIDR\nspec: {cidrs: [10.96.0.0/16, fd00::/112]}": "CIDRs:        10.96.0.0/16, fd00::/112",
    }
    for text, line in texts.items():
        obj = manifest(f"apiVersion: networking.k8s.io/v1\nmetadata: {{name: x}}\n{text}")
        describe = {"IngressClass": addresses.describe_ingress_class, "IPAddress": addresses.describe_ip_address}
        lines = describe.get(type(obj).__name__, addresses.describe_service_cidr)(obj, [], now_s)
        assert line in tabwriter.layout(lines).splitlines()
