"""Validation and its messages: one row per rule."""

import copy
from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.api.checks import names
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.api.validation import validate, validate_update


def obj(kind: str, api_version: str = "v1", name: str = "web", **members: Any) -> Any:
    data = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "default"}, **members}
    decoded = from_json(data)
    if not by_message(decoded).namespaced and "metadata" not in members:
        decoded.metadata.namespace = ""
    set_defaults(decoded)
    return decoded


def pod(**spec: Any) -> Any:
    return obj("Pod", spec={"containers": [{"name": "c", "image": "i"}], **spec})


def node_affinity(operator: str, *values: str) -> Any:
    term = {"matchExpressions": [{"key": "disk", "operator": operator, "values": list(values)}]}
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
    return pod(affinity={"nodeAffinity": required})


NODE_TERM = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0]"


def container(**members: Any) -> Any:
    return pod(containers=[{"name": "c", "image": "i", **members}])


def service(**spec: Any) -> Any:
    return obj("Service", spec={"ports": [{"port": 80}], **spec})


def rc(**spec: Any) -> Any:
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    return obj("ReplicationController", spec={"template": template, **spec})


def workload(kind: str, template: dict[str, Any] | None = None, **spec: Any) -> Any:
    containers = [{"name": "c", "image": "i", "volumeMounts": [{"name": "www", "mountPath": "/www"}]}]
    volumes = [] if kind == "StatefulSet" else [{"name": "www"}]
    pod = {"containers": containers, "volumes": volumes, **(template or {})}
    body = {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod}}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    templates = [{"metadata": {"name": "www"}, "spec": claim}]
    claims = {"volumeClaimTemplates": templates} if kind == "StatefulSet" else {}
    return obj(kind, "apps/v1", spec={**body, **claims, **spec})


def rolling(kind: str, **bounds: Any) -> Any:
    return workload(kind, updateStrategy={"type": "RollingUpdate", "rollingUpdate": bounds})


SYSCTLS = "spec.securityContext.sysctls"
ROLLING = "spec.updateStrategy.rollingUpdate"


def deployment(**spec: Any) -> Any:
    return workload("Deployment", **spec)


def pod_with_volume(source: dict[str, Any], **mount: Any) -> Any:
    """A pod with one volume and one mount of it."""
    mounts = [{"name": "v", "mountPath": "/v", **mount}]
    containers = [{"name": "c", "image": "i", "volumeMounts": mounts}]
    return pod(volumes=[{"name": "v", **source}], containers=containers)


def with_variable_from(**source: Any) -> Any:
    """A pod whose container has an environment variable with ``valueFrom``."""
    return container(env=[{"name": "A", "valueFrom": source}])


def anti_affinity(**term: Any) -> Any:
    """A pod with a required anti-affinity term."""
    return pod(affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}})


def spread(**constraint: Any) -> dict[str, Any]:
    return {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway", **constraint}


def network_policy(**rule: Any) -> Any:
    return obj("NetworkPolicy", NETWORKING, spec={"ingress": [rule]})


def ingress(path: str = "/", path_type: str = "Prefix", host: str = "", **backend: Any) -> Any:
    paths = [{"path": path, "pathType": path_type, "backend": backend or WEB}]
    return obj("Ingress", NETWORKING, spec={"rules": [{"host": host, "http": {"paths": paths}}]})


def ingress_class(controller: str = "acme.io/lb", **parameters: Any) -> Any:
    more = {"parameters": {"kind": "Config", "name": "x", **parameters}} if parameters else {}
    return obj("IngressClass", NETWORKING, spec={"controller": controller, **more})


def role(kind: str = "Role", **rule: Any) -> Any:
    return obj(kind, RBAC, rules=[{"verbs": ["get"], **rule}])


def binding(subject: str, role: str = "ClusterRole", of: str = "RoleBinding", **members: Any) -> Any:
    subjects = [{"kind": subject, "name": "ann", **members}]
    return obj(of, RBAC, roleRef={"kind": role, "name": "view"}, subjects=subjects)


def autoscaler(**spec: Any) -> Any:
    target = {"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"}
    return obj("HorizontalPodAutoscaler", "autoscaling/v2", spec={"scaleTargetRef": target, "maxReplicas": 3, **spec})


NETWORKING = "networking.k8s.io/v1"
RBAC = "rbac.authorization.k8s.io/v1"
WEB = {"service": {"name": "web", "port": {"number": 80}}}
ENV = "spec.containers[0].env[0].valueFrom"
VOLUME = "spec.volumes[0]"
TERM = "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0]"
PEER = "spec.ingress[0].from[0]"
PATH = "spec.rules[0].http.paths[0]"


def validation_errors(subject: Any) -> list[tuple[str, str]]:
    return [(cause.field, cause.message) for cause in validate(subject)]


@pytest.mark.parametrize(
    "subject",
    [
        pod(),
        node_affinity("In", "ssd"),
        node_affinity("Gt", "1"),
        container(ports=[{"containerPort": 80, "name": "http"}], resources={"limits": {"cpu": "1"}}),
        container(livenessProbe={"exec": {"command": ["true"]}}, env=[{"name": "A", "value": "b"}]),
        pod(
            volumes=[{"name": "v"}],
            containers=[{"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
        ),
        with_variable_from(fieldRef={"fieldPath": "metadata.annotations['Acme.io/a']"}),
        with_variable_from(resourceFieldRef={"resource": "limits.hugepages-2Mi"}),
        pod_with_volume({"hostPath": {"path": "/dev", "type": "Directory"}}, subPathExpr="$(A)/b"),
        pod_with_volume({"projected": {"sources": [{"secret": {"name": "s"}}]}}),
        pod_with_volume({"downwardAPI": {"items": [{"path": "a", "fieldRef": {"fieldPath": "metadata.labels"}}]}}),
        anti_affinity(topologyKey="kubernetes.io/hostname", labelSelector={"matchLabels": {"a": "b"}}),
        pod(topologySpreadConstraints=[spread(), spread(whenUnsatisfiable="DoNotSchedule", minDomains=2)]),
        pod(tolerations=[{"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5}]),
        service(),
        service(type="LoadBalancer", loadBalancerSourceRanges=["10.0.0.0/8"], trafficDistribution="PreferClose"),
        service(externalIPs=["1.2.3.4"], externalTrafficPolicy="Local"),
        service(type="ExternalName", externalName="example.com", ports=[]),
        service(externalName="left.over"),  # after a change of type
        service(clusterIP="None", clusterIPs=["None"], ports=[]),
        rc(),
        deployment(strategy={"type": "Recreate"}),
        deployment(strategy={"rollingUpdate": {"maxUnavailable": 0}}),
        workload("DaemonSet"),
        rolling("DaemonSet", maxUnavailable=0, maxSurge="10%"),
        workload("StatefulSet"),
        obj("Endpoints", subsets=[{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"port": 80}]}]),
        obj("EndpointSlice", "discovery.k8s.io/v1", addressType="IPv4", endpoints=[{"addresses": ["10.0.0.1"]}]),
        obj("Node"),
        obj("Namespace"),
        obj("ConfigMap", data={"a.conf": "x"}),
        obj("Secret", stringData={"a": "x"}),
        obj("ServiceAccount"),
        obj("Lease", "coordination.k8s.io/v1", spec={"leaseDurationSeconds": 15}),
        obj("Event", involvedObject={"kind": "Pod", "namespace": "default"}, type="Normal"),
        obj("Event", involvedObject={"kind": "Pod", "namespace": "default"}, type="Whatever"),
        obj("ClusterRole", RBAC, name="system:node"),
        network_policy(ports=[{"port": 80, "endPort": 90}], **{"from": [{"podSelector": {}, "namespaceSelector": {}}]}),
        network_policy(**{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}]}),
        ingress(host="*.example.com"),
        ingress("", "ImplementationSpecific"),
        ingress(resource={"kind": "Bucket", "name": "static"}),
        ingress_class(scope="Namespace", namespace="default"),
        role(apiGroups=[""], resources=["pods"]),
        role("ClusterRole", nonResourceURLs=["/healthz"]),
        binding("User"),
        binding("ServiceAccount", of="ClusterRoleBinding", namespace="default"),
        autoscaler(),
        autoscaler(behavior={"scaleDown": {"selectPolicy": "Disabled"}}),
    ],
    ids=lambda subject: type(subject).__name__,
)
def test_valid_objects_pass(subject: Any) -> None:
    assert validation_errors(subject) == []


@pytest.mark.parametrize(
    ("subject", "field", "expected"),
    [
        (obj("Pod", name="Web", spec={"containers": [{"name": "c", "image": "i"}]}), "metadata.name", "RFC 1123"),
        (obj("ConfigMap", name=""), "metadata.name", "Required value: name or generateName is required"),
        (obj("ConfigMap", metadata={"name": "x"}), "metadata.namespace", "Required value"),
        (
            obj("Node", metadata={"name": "x", "namespace": "y"}),
            "metadata.namespace",
            "Forbidden: not allowed on this type",
        ),
        (
            obj("ConfigMap", metadata={"name": "x", "namespace": "y", "labels": {"a b": "c"}}),
            "metadata.labels",
            "name part must consist",
        ),
        (
            obj("ConfigMap", metadata={"name": "x", "namespace": "y", "labels": {"a": "-"}}),
            "metadata.labels",
            "a valid label must be",
        ),
        *(
            (pod(securityContext={"sysctls": [{"name": name, "value": "1"}]}), f"{SYSCTLS}[0].name", expected)
            for name, expected in (
                ("foo-", "match regex"),
                ("bar..", "match regex"),
                ("a" * 254, "at most 253"),
                ("", "Req"),
            )
        ),
        (
            pod(securityContext={"sysctls": [{"name": "net.core/x", "value": "1"}] * 2}),
            f"{SYSCTLS}[1].name",
            "Duplicate value",
        ),
        (pod(containers=[]), "spec.containers", "Required value"),
        (container(image=""), "spec.containers[0].image", "Required value"),
        (container(name=""), "spec.containers[0].name", "Required value"),
        (pod(containers=[{"name": "c", "image": "i"}] * 2), "spec.containers[1].name", 'Duplicate value: "c"'),
        (
            container(imagePullPolicy="Sometimes"),
            "spec.containers[0].imagePullPolicy",
            'Unsupported value: "Sometimes": supported values: "Always", "IfNotPresent", "Never"',
        ),
        (
            container(ports=[{"containerPort": 70000}]),
            "spec.containers[0].ports[0].containerPort",
            "Invalid value: 70000: must be between 1 and 65535, inclusive",
        ),
        (container(ports=[{"name": "x"}]), "spec.containers[0].ports[0].containerPort", "Required value"),
        (
            container(resources={"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}),
            "spec.containers[0].resources.requests",
            "must be less than or equal to cpu limit of 1",
        ),
        (container(resources={"limits": {"cpus": "1"}}), "spec.containers[0].resources.limits[cpus]", "for containers"),
        (
            container(resources={"limits": {"cpu": "-1"}}),
            "spec.containers[0].resources.limits[cpu]",
            "must be greater than or equal to 0",
        ),
        (
            container(volumeMounts=[{"name": "v", "mountPath": "/v"}]),
            "spec.containers[0].volumeMounts[0].name",
            'Not found: "v"',
        ),
        (container(livenessProbe={}), "spec.containers[0].livenessProbe", "must specify a handler type"),
        (
            container(livenessProbe={"tcpSocket": {"port": 0}}),
            "spec.containers[0].livenessProbe.tcpSocket.port",
            "between 1 and 65535",
        ),
        (container(env=[{"name": "a=b"}]), "spec.containers[0].env[0].name", "environment variable name"),
        (
            container(env=[{"name": "a", "valueFrom": {}}]),
            "spec.containers[0].env[0].valueFrom",
            "must specify one of: `fieldRef`",
        ),
        (
            pod(volumes=[{"name": "v", "emptyDir": {}, "hostPath": {"path": "/x"}}]),
            "spec.volumes[0].hostPath",
            "may not specify more than 1 volume type",
        ),
        (pod(volumes=[{"name": "v", "secret": {}}]), "spec.volumes[0].secret.secretName", "Required value"),
        (pod(restartPolicy="Maybe"), "spec.restartPolicy", "Unsupported value"),
        (pod(tolerations=[{"operator": "Exists", "value": "x"}]), "spec.tolerations[0].operator", "must be empty"),
        (pod(overhead={"cpu": "-1"}), "spec.overhead.limits[cpu]", "must be greater than or equal to 0"),
        (pod(securityContext={"fsGroup": 1 << 32}), "spec.securityContext.fsGroup", "between 0 and 2147483647"),
        (container(securityContext={"runAsUser": -1}), "spec.containers[0].securityContext.runAsUser", "between 0 and"),
        (node_affinity("Is", "ssd"), f"{NODE_TERM}.matchExpressions[0].operator", "not a valid selector operator"),
        (node_affinity("Gt", "1", "2"), f"{NODE_TERM}.matchExpressions[0].values", "must be specified single value"),
        (
            with_variable_from(fieldRef={"fieldPath": "spec.image"}),
            f"{ENV}.fieldRef.fieldPath",
            "field label not supported: spec.image",
        ),
        (with_variable_from(fieldRef={"fieldPath": "metadata.labels['a b']"}), f"{ENV}.fieldRef", "name part"),
        (
            with_variable_from(resourceFieldRef={"resource": "cpu"}),
            f"{ENV}.resourceFieldRef.resource",
            "Unsupported value",
        ),
        (
            with_variable_from(configMapKeyRef={"name": "c", "key": "a/b"}),
            f"{ENV}.configMapKeyRef.key",
            "a valid config key",
        ),
        (with_variable_from(secretKeyRef={"key": "a"}), f"{ENV}.secretKeyRef.name", "RFC 1123 subdomain"),
        (pod_with_volume({"hostPath": {"path": "/a/../b"}}), f"{VOLUME}.hostPath.path", "must not contain '..'"),
        (pod_with_volume({"hostPath": {"path": "/a", "type": "Dir"}}), f"{VOLUME}.hostPath.type", "Unsupported value"),
        (
            pod_with_volume({"configMap": {"name": "c", "items": [{"key": "a", "path": "a", "mode": 0o1000}]}}),
            f"{VOLUME}.configMap.items[0].mode",
            "between 0 and 0777",
        ),
        (pod_with_volume({"downwardAPI": {"items": [{"path": "a"}]}}), f"{VOLUME}.downwardAPI", "one of fieldRef and"),
        (
            pod_with_volume({"downwardAPI": {"items": [{"path": "a", "fieldRef": {"fieldPath": "status.podIP"}}]}}),
            f"{VOLUME}.downwardAPI.fieldRef.fieldPath",
            "Unsupported value",
        ),
        (
            pod_with_volume(
                {"projected": {"sources": [{"serviceAccountToken": {"path": "/t", "expirationSeconds": 60}}]}}
            ),
            f"{VOLUME}.projected.sources[0].serviceAccountToken.expirationSeconds",
            "less than 10 minutes",
        ),
        (
            pod_with_volume({"projected": {"sources": [{"secret": {"name": "s"}, "configMap": {"name": "c"}}]}}),
            f"{VOLUME}.projected.sources[0]",
            "may not specify more than 1",
        ),
        (
            pod_with_volume({}, subPath="a", subPathExpr="b"),
            "spec.containers[0].volumeMounts[0].subPathExpr",
            "exclusive",
        ),
        (
            pod_with_volume({}, mountPropagation="Bidirectional"),
            "spec.containers[0].volumeMounts.mountPropagation",
            "only to privileged containers",
        ),
        (anti_affinity(), f"{TERM}.topologyKey", "Required value"),
        (anti_affinity(topologyKey="a", namespaces=["A"]), f"{TERM}.namespace", "RFC 1123 label"),
        (
            pod(topologySpreadConstraints=[spread()] * 2),
            "spec.topologySpreadConstraints[0].{topologyKey, whenUnsatisfiable}",
            'Duplicate value: "{zone, ScheduleAnyway}"',
        ),
        (
            pod(topologySpreadConstraints=[spread(minDomains=2)]),
            "spec.topologySpreadConstraints[0].minDomains",
            "whenUnsatisfiable=DoNotSchedule",
        ),
        (
            pod(tolerations=[{"operator": "Exists", "effect": "NoSchedule", "tolerationSeconds": 5}]),
            "spec.tolerations[0].effect",
            "effect must be 'NoExecute'",
        ),
        (pod(dnsPolicy="None"), "spec.dnsConfig", "Required value"),
        (pod(dnsConfig={"nameservers": ["1.1.1.1"] * 4}), "spec.dnsConfig.nameservers", "not have more than 3"),
        (pod(dnsConfig={"nameservers": ["dns"]}), "spec.dnsConfig.nameservers[0]", "must be a valid IP address"),
        (pod(dnsConfig={"options": [{"name": "a\nb"}]}), "spec.dnsConfig.options[0].name", "control characters"),
        (pod(dnsConfig={"options": [{"name": "a", "value": "1\n"}]}), "spec.dnsConfig.options[0].value", "control"),
        (pod(hostAliases=[{"ip": "fe80::1%a\nb"}]), "spec.hostAliases[0].ip", "must be a valid IP address"),
        (pod(hostAliases=[{"ip": "::1", "hostnames": ["a\n"]}]), "spec.hostAliases[0].hostnames[0]", "RFC 1123"),
        (service(trafficDistribution="Far"), "spec.trafficDistribution", "Unsupported value"),
        (service(externalTrafficPolicy="Local"), "spec.externalTrafficPolicy", "externally-accessible services"),
        (service(loadBalancerClass="a/b"), "spec.loadBalancerClass", "may only be used when `type` is 'LoadBalancer'"),
        (
            service(type="LoadBalancer", loadBalancerSourceRanges=["10.0.0.0"]),
            "spec.LoadBalancerSourceRanges[0]",
            "must be a valid CIDR value",
        ),
        (service(ports=[]), "spec.ports", "Required value"),
        (service(ports=[{"port": 0}]), "spec.ports[0].port", "between 1 and 65535"),
        (service(ports=[{"port": 80}, {"port": 81}]), "spec.ports[0].name", "Required value"),
        (service(type="Magic"), "spec.type", "Unsupported value"),
        (service(ports=[{"port": 80, "nodePort": 30000}]), "spec.ports[0].nodePort", "may not be used when `type`"),
        (service(type="ExternalName"), "spec.externalName", "Required value"),
        (service(type="NodePort", clusterIP="None"), "spec.clusterIPs[0]", "may not be set to 'None'"),
        (rc(replicas=-1), "spec.replicas", "Invalid value: -1"),
        (rc(selector={"x": "y"}), "spec.template.metadata.labels", "`selector` does not match template `labels`"),
        (obj("ReplicationController"), "spec.template", "Required value"),
        (obj("Deployment", "apps/v1"), "spec.selector", "Required value"),
        (
            obj("Deployment", "apps/v1", spec={"strategy": {"rollingUpdate": {"maxSurge": "some"}}}),
            "spec.strategy.rollingUpdate.maxSurge",
            "a valid percent string must be a numeric string",
        ),
        (deployment(progressDeadlineSeconds=5, minReadySeconds=5), "spec.progressDeadlineSeconds", "must be greater"),
        (deployment(revisionHistoryLimit=-1), "spec.revisionHistoryLimit", "greater than or equal to 0"),
        (
            deployment(strategy={"type": "Recreate", "rollingUpdate": {"maxSurge": 1}}),
            "spec.strategy.rollingUpdate",
            "may not be specified when strategy `type` is 'Recreate'",
        ),
        (
            deployment(strategy={"rollingUpdate": {"maxSurge": 0, "maxUnavailable": "0%"}}),
            "spec.strategy.rollingUpdate.maxUnavailable",
            "may not be 0 when `maxSurge` is 0",
        ),
        (rolling("DaemonSet", maxSurge=1), f"{ROLLING}.maxSurge", "may not be set when maxUnavailable is non-zero"),
        (rolling("DaemonSet", maxUnavailable="0%"), f"{ROLLING}.maxUnavailable", "cannot be 0 when maxSurge is 0"),
        (rolling("DaemonSet", maxUnavailable="x"), f"{ROLLING}.maxUnavailable", "a valid percent string must be"),
        (workload("DaemonSet", updateStrategy={"type": "Recreate"}), "spec.updateStrategy", '{"Type":"Recreate",'),
        (
            workload("DaemonSet", {"activeDeadlineSeconds": 5}),
            "spec.template.spec.activeDeadlineSeconds",
            "activeDeadlineSeconds in DaemonSet is not Supported",
        ),
        (workload("StatefulSet", podManagementPolicy="Any"), "spec.podManagementPolicy", "must be 'OrderedReady' or"),
        (workload("StatefulSet", ordinals={"start": -1}), "spec.ordinals.start", "greater than or equal to 0"),
        (workload("StatefulSet", volumeClaimTemplates=[]), "spec.template.spec.containers[0].volumeMounts[0].name", ""),
        (rolling("StatefulSet", maxUnavailable=0), f"{ROLLING}.maxUnavailable", "cannot be 0"),
        (rolling("StatefulSet", partition=-1), f"{ROLLING}.partition", "greater than or equal to 0"),
        (
            workload("StatefulSet", updateStrategy={"type": "OnDelete", "rollingUpdate": {}}),
            ROLLING,
            "only allowed for updateStrategy 'RollingUpdate'",
        ),
        (
            workload("StatefulSet", persistentVolumeClaimRetentionPolicy={"whenScaled": "Forget"}),
            "spec.persistentVolumeClaimRetentionPolicy.whenScaled",
            "Unsupported value",
        ),
        (obj("StatefulSet", "apps/v1", name="my.web"), "metadata.name", "must not contain dots"),
        (obj("ControllerRevision", "apps/v1"), "data", "data is mandatory"),
        (obj("Endpoints", subsets=[{"addresses": [{"ip": "127.0.0.1"}]}]), "subsets[0].addresses[0].ip", "loopback"),
        (
            obj("EndpointSlice", "discovery.k8s.io/v1", addressType="IPv6", endpoints=[{"addresses": ["10.0.0.1"]}]),
            "endpoints[0].addresses",
            "must be an IPv6 address",
        ),
        (obj("ConfigMap", data={"a/b": "x"}), "data[a/b]", "a valid config key"),
        (obj("Secret", type="kubernetes.io/tls"), "data[tls.crt]", "Required value"),
        (obj("ConfigMap", data={"a": "x" * (1 << 21)}), "", "Too long"),
        (obj("Node", spec={"taints": [{"key": "a", "effect": "Never"}]}), "metadata.taints[0].effect", "Unsupported"),
        (obj("Event", involvedObject={"namespace": "other"}), "involvedObject.namespace", "does not match"),
        (obj("Node", spec={"podCIDR": "x"}), "spec.podCIDRs[0]", "must be a valid CIDR value"),
        (
            obj("Job", "batch/v1", spec={"template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}}),
            "spec.template.spec.restartPolicy",
            'Required value: valid values: "OnFailure", "Never"',
        ),
        (obj("CronJob", "batch/v1"), "spec.schedule", "Required value"),
        (network_policy(ports=[{"port": "http", "endPort": 90}]), "spec.ingress[0].ports[0].endPort", "non-numeric"),
        (network_policy(ports=[{"port": 80, "endPort": 70}]), "spec.ingress[0].ports[0].endPort", "equal to `port`"),
        (network_policy(**{"from": [{}]}), PEER, "must specify a peer"),
        (network_policy(**{"from": [{"podSelector": {}, "ipBlock": {"cidr": "::/0"}}]}), PEER, "another peer"),
        (
            network_policy(**{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/8"]}}]}),
            f"{PEER}.ipBlock.except[0]",
            "strict subset",
        ),
        (obj("NetworkPolicy", NETWORKING, spec={"policyTypes": ["All"]}), "spec.policyTypes[0]", "Unsupported value"),
        (obj("Ingress", NETWORKING), "spec", "either `defaultBackend` or `rules`"),
        (ingress("web"), f"{PATH}.path", "must be an absolute path"),
        (ingress("/a/../b"), f"{PATH}.path", "must not contain '/../'"),
        (ingress(path_type=""), f"{PATH}.pathType", "Unsupported value"),
        (ingress(host="10.0.0.1"), "spec.rules[0].host", "not an IP address"),
        (ingress(host="a.*.com"), "spec.rules[0].host", "wildcard DNS-1123"),
        (ingress(service={"name": "web"}), f"{PATH}.backend", "port name or number is required"),
        (ingress(resource={}, **WEB), f"{PATH}.backend", "cannot set both"),
        (ingress_class("lb"), "spec.controller", "must be a domain-prefixed path"),
        (ingress_class(scope="Namespace"), "spec.parameters.namespace", "Required value"),
        (ingress_class(namespace="a"), "spec.parameters.namespace", "`parameters.scope` is set to 'Cluster'"),
        (role(resources=["pods"]), "rules[0].apiGroups", "at least one api group"),
        (role(verbs=[]), "rules[0].verbs", "Required value"),
        (role(nonResourceURLs=["/a"]), "rules[0].nonResourceURLs", "namespaced rules cannot"),
        (role("ClusterRole", nonResourceURLs=["/a"], resources=["pods"]), "rules[0].nonResourceURLs", "to both"),
        (binding("User", "Role", "ClusterRoleBinding"), "roleRef.kind", "Unsupported value"),
        (binding("Robot"), "subjects[0].kind", "Unsupported value"),
        (binding("User", apiGroup="x"), "subjects[0].apiGroup", "Unsupported value"),
        (binding("ServiceAccount", of="ClusterRoleBinding"), "subjects[0].namespace", "Required value"),
        (autoscaler(maxReplicas=0), "spec.maxReplicas", "Required value"),
        (autoscaler(minReplicas=4), "spec.maxReplicas", "greater than or equal to `minReplicas`"),
        (autoscaler(scaleTargetRef={"kind": "Deployment"}), "spec.scaleTargetRef.name", "Required value"),
        (autoscaler(metrics=[{"type": "Pods"}]), "spec.metrics[0].pods", "Required value"),
        (
            autoscaler(metrics=[{"type": "Resource", "resource": {"target": {"type": "Value", "value": "0"}}}]),
            "spec.metrics[0].resource.target.value",
            "must be positive",
        ),
        (
            autoscaler(metrics=[{"type": "Resource", "resource": {"target": {"type": "Value", "value": "1"}}}]),
            "spec.metrics[0].resource.target.averageUtilization",
            "must set either a target raw value or a target utilization",
        ),
        (
            autoscaler(metrics=[{"type": "Pods", "pods": {"metric": {"name": "m"}, "target": {"value": "1"}}}]),
            "spec.metrics[0].pods.target.averageValue",
            "must specify a positive target averageValue",
        ),
        (
            autoscaler(metrics=[{"type": "External", "external": {"target": {"type": "Value", "value": "1"}}}]),
            "spec.metrics[0].external.metric.name",
            "must specify a metric name",
        ),
        (
            autoscaler(behavior={"scaleUp": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 3600}]}}),
            "spec.behavior.scaleUp.policies[0].periodSeconds",
            "must be less than or equal to 1800",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 60 else "",
)
def test_invalid_objects_are_reported_by_field(subject: Any, field: str, expected: str) -> None:
    messages = [message for path, message in validation_errors(subject) if path == field]
    assert messages and any(expected in message for message in messages), validation_errors(subject)


def with_spec(original: Any, **spec: Any) -> Any:
    new = meta.copy_of(original)
    for name, value in spec.items():
        setattr(new.spec, name, value)
    return new


def test_updates_may_not_change_immutable_fields() -> None:
    old = pod()
    assert not validate_update(copy.deepcopy(old), old)
    assert [c.field for c in validate_update(with_spec(old, restartPolicy="Never"), old)] == ["spec"]
    assert "spec.restartPolicy" in validate_update(with_spec(old, restartPolicy="Never"), old)[0].message
    renamed = meta.copy_of(old)
    renamed.metadata.name = "other"
    assert [c.field for c in validate_update(renamed, old)] == ["metadata.name"]
    config = obj("ConfigMap", data={"a": "1"}, immutable=True)
    edited = meta.copy_of(config)
    edited.data["a"] = "2"
    assert [c.message for c in validate_update(edited, config)] == [
        "Forbidden: field is immutable when `immutable` is set"
    ]
    deployment = obj(
        "Deployment",
        "apps/v1",
        spec={
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
        },
    )
    moved = meta.copy_of(deployment)
    moved.spec.selector.matchLabels["a"] = "c"
    moved.spec.template.metadata.labels["a"] = "c"
    assert [c.field for c in validate_update(moved, deployment)] == ["spec.selector"]
    stateful = workload("StatefulSet")
    assert not validate_update(with_spec(stateful, replicas=5, minReadySeconds=3), stateful)
    assert [c.field for c in validate_update(with_spec(stateful, serviceName="x"), stateful)] == ["spec.serviceName"]
    revision = obj("ControllerRevision", "apps/v1", data={"spec": {}}, revision=1)
    renumbered = meta.copy_of(revision)
    rewritten = meta.copy_of(revision)
    renumbered.revision = 2
    rewritten.data.raw = b"{}"
    assert not validate_update(renumbered, revision)
    assert [c.field for c in validate_update(rewritten, revision)] == ["data"]
    bound = binding("User")
    of_class = ingress_class()
    rebound = meta.copy_of(bound)
    rebound.roleRef.name = "admin"
    assert "field is immutable" in validate_update(rebound, bound)[0].message
    assert [c.field for c in validate_update(with_spec(of_class, controller="a.io/b"), of_class)] == ["spec.controller"]


def test_an_explicit_zero_value_is_not_a_change() -> None:
    """Go clients serialize zero values in protobuf; a patch goes through JSON, which omits them."""
    old = pod(tolerations=[{"operator": "Exists"}])
    new = meta.copy_of(old)
    old.spec.containers[0].workingDir = old.spec.tolerations[0].key = old.spec.subdomain = ""
    old.spec.containers[0].resources.SetInParent()
    assert not validate_update(new, old)


@pytest.mark.parametrize("rule", [names.dns_label, names.dns_subdomain, names.dns_1035, names.port_name])
def test_all_name_rules_reject_common_invalid_names(rule: Any) -> None:
    for text in ("", "A", "a_b", "-a", "a-", "a" * 300, "a\n"):
        assert rule(text), text
    assert not rule("a") and not rule("a-1")


def test_defaults_are_applied_and_idempotent() -> None:
    subject = container(image="kubia:1", ports=[{"containerPort": 80}], resources={"limits": {"cpu": "1"}})
    first = subject.spec.containers[0]
    assert (first.imagePullPolicy, first.ports[0].protocol) == ("IfNotPresent", "TCP")
    assert first.resources.requests["cpu"].string == "1"
    assert (subject.spec.restartPolicy, subject.spec.terminationGracePeriodSeconds) == ("Always", 30)
    second_pass = meta.copy_of(subject)
    set_defaults(second_pass)
    assert second_pass == subject
    assert container(image="reg:5000/a").spec.containers[0].imagePullPolicy == "Always"
    assert container(image="a@sha256:00").spec.containers[0].imagePullPolicy == "IfNotPresent"
    assert obj("Secret", stringData={"a": "x"}).data == {"a": b"x"}


def test_policies_get_defaults_for_omitted_fields() -> None:
    limits = obj("LimitRange", spec={"limits": [{"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}}]})
    (item,) = limits.spec.limits
    assert (item.default["cpu"].string, item.defaultRequest["cpu"].string) == ("2", "2")
    assert "memory" not in item.default and item.defaultRequest["memory"].string == "1Mi"
    assert obj("NetworkPolicy", NETWORKING, spec={"egress": [{}]}).spec.policyTypes == ["Ingress", "Egress"]
    assert network_policy(ports=[{"port": 80}]).spec.ingress[0].ports[0].protocol == "TCP"
    bound = binding("Group")
    assert bound.roleRef.apiGroup == bound.subjects[0].apiGroup == "rbac.authorization.k8s.io"
    spec = autoscaler(behavior={}).spec
    assert (spec.minReplicas, spec.metrics[0].resource.target.averageUtilization) == (1, 80)
    assert (len(spec.behavior.scaleUp.policies), len(spec.behavior.scaleDown.policies)) == (2, 1)


def test_a_missing_selector_causes_a_single_error() -> None:
    subject = obj("Deployment", "apps/v1", spec={"template": {"metadata": {"labels": {"a": "b"}}}})
    assert [field for field, _ in validation_errors(subject) if "selector" in field] == ["spec.selector"]
