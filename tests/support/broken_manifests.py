"""Common mistakes in manifests, each with the expected first line of ``ctl why`` and the effect of its first step.

The cluster has the nodes NODE, NODE-2 with a taint, and NODE-3, which is cordoned. Uppercase words in manifests and
steps, such as REGISTRY, are placeholders for values that the test provides.
"""

from dataclasses import dataclass
from typing import Any

IMAGE = "python:host"
WAIT = "exec python3 -Sc 'import time; time.sleep(1e6)'"
Manifest = dict[str, Any]


@dataclass(frozen=True)
class Broken:
    """``words`` identify the object for ``ctl why``, and ``cause`` is a pattern for the first line of its output.

    If the first step is only informational, its output contains ``shows``. Otherwise the step must fix the object.
    A state that ``is_deliberate`` gets an explanation and a step, but is not a problem.
    """

    words: str
    cause: str
    objects: list[Manifest]
    shows: str = ""
    is_deliberate: bool = False


def manifest(kind: str, name: str, version: str = "v1", namespace: str = "default", **rest: Any) -> Manifest:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **rest}


def template(name: str, script: str = WAIT, spec: Manifest | None = None, **container: Any) -> Manifest:
    main = {"name": "main", "image": IMAGE, "command": ["sh", "-c", script], **container}
    spec = {"terminationGracePeriodSeconds": 0, "containers": [main], **(spec or {})}
    return {"metadata": {"labels": {"app": name}}, "spec": spec}


def pod(name: str, *script: str, **more: Any) -> Manifest:
    parts = template(name, *script, **more)
    return manifest("Pod", name, spec=parts["spec"]) | {"metadata": {"name": name, **parts["metadata"]}}


def deployment(name: str, *script: str, namespace: str = "default", replicas: int = 1, **more: Any) -> Manifest:
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}}
    return manifest("Deployment", name, "apps/v1", namespace, spec=spec | {"template": template(name, *script, **more)})


def job(name: str, script: str, spec: Manifest | None = None, **more: Any) -> Manifest:
    pods = template(name, script, {"restartPolicy": "Never", **(spec or {})})
    return manifest("Job", name, "batch/v1", spec={"backoffLimit": 0, "template": pods, **more})


def service(name: str, app: str, target: int | str) -> Manifest:
    return manifest("Service", name, spec={"selector": {"app": app}, "ports": [{"port": 80, "targetPort": target}]})


def ingress(name: str, to: str, port: int, **spec: Any) -> Manifest:
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": to, "port": {"number": port}}}}
    rules = [{"host": f"{name}.test", "http": {"paths": [path]}}]
    return manifest("Ingress", name, "networking.k8s.io/v1", spec={"rules": rules, **spec})


def namespace(name: str, **labels: str) -> Manifest:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}


def mounting(volume: Manifest, **spec: Any) -> Manifest:
    mounts = [{"name": "data", "mountPath": "/data"}]
    return {"volumeMounts": mounts, "spec": {"volumes": [{"name": "data", **volume}], **spec}}


def on(node: str) -> Manifest:
    return {"nodeSelector": {"kubernetes.io/hostname": node}}


def probe(port: int, path: str = "/") -> Manifest:
    return {"httpGet": {"port": port, "path": path}, "periodSeconds": 2, "timeoutSeconds": 10, "failureThreshold": 30}


def variable(source: str, name: str, key: str) -> list[Manifest]:
    return [{"name": "MODE", "valueFrom": {source: {"name": name, "key": key}}}]


def claim(name: str, **spec: Any) -> Manifest:
    size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return manifest("PersistentVolumeClaim", name, spec=size | spec)


def fake_node(name: str, taint: str) -> Manifest:
    metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
    taints = [{"key": f"node.kubernetes.io/{taint}", "effect": "NoSchedule"}]
    return {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"taints": taints}}


SERVE = "exec python3 -m http.server 8080"
LIST_PODS = """exec python3 -uc "
import http.client, os, ssl, time
home = '/var/run/secrets/kubernetes.io/serviceaccount/'
trust = ssl.create_default_context(cafile=home + 'ca.crt')
api = http.client.HTTPSConnection(os.environ['KUBERNETES_SERVICE_HOST'], context=trust)
while True:
    token = {'Authorization': 'Bearer ' + open(home + 'token').read()}
    api.request('GET', '/api/v1/namespaces/default/pods?limit=1', headers=token)
    print(api.getresponse().read().decode()[:500])
    time.sleep(5)
"
"""
APART = {"labelSelector": {"matchLabels": {"app": "apart"}}, "topologyKey": "kubernetes.io/hostname"}
HERE = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["NODE"]}]}
LOST_VOLUME = {
    "accessModes": ["ReadWriteOnce"],
    "capacity": {"storage": "1Mi"},
    "local": {"path": "SCRATCH/volume"},
    "nodeAffinity": {"required": {"nodeSelectorTerms": [HERE]}},
}
GUARD = {
    "name": "guard.example.test",
    "admissionReviewVersions": ["v1"],
    "sideEffects": "None",
    "clientConfig": {"service": {"namespace": "guarded", "name": "uninstalled"}},
    "namespaceSelector": {"matchLabels": {"guarded": "yes"}},
    "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
}

WITHOUT_NODE = [
    Broken(
        "pod/big",
        "insufficient memory: the pod requests 900Gi",
        [pod("big", resources={"requests": {"memory": "900Gi"}})],
    ),
    Broken(
        "deployment/greedy",
        "insufficient cpu: the pod requests 640",
        [deployment("greedy", resources={"requests": {"cpu": "640"}})],
    ),
    Broken("pod/picky", "lacks the label disk=ssd", [pod("picky", spec={"nodeSelector": {"disk": "ssd"}})]),
    Broken("deployment/tainted", "NODE-2 has the taint gpu=only", [deployment("tainted", spec=on("NODE-2"))]),
    Broken("pod/closed", "NODE-3 is unschedulable", [pod("closed", spec=on("NODE-3"))]),
    Broken(
        "pod/stranded",
        "Node silent is not ready: its kubelet has stopped reporting",
        [fake_node("silent", "unreachable"), pod("stranded", spec=on("silent"))],
        shows="kubelet",
    ),
    Broken(
        "pod/gated",
        "scheduling gate review",
        [pod("gated", spec={"schedulingGates": [{"name": "review"}]})],
        is_deliberate=True,
    ),
    Broken("deployment/foreign", "the scheduler volcano", [deployment("foreign", spec={"schedulerName": "volcano"})]),
    Broken(
        "deployment/apart",
        "anti-affinity",
        [
            deployment(
                "apart",
                replicas=2,
                spec={"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [APART]}}}
                | on("NODE"),
            )
        ],
    ),
    Broken(
        "pod/unclaimed",
        "claim nowhere does not exist",
        [pod("unclaimed", **mounting({"persistentVolumeClaim": {"claimName": "nowhere"}}))],
    ),
    Broken(
        "pod/classless",
        "storage class gp3 does not exist",
        [
            claim("fast", storageClassName="gp3"),
            pod("classless", **mounting({"persistentVolumeClaim": {"claimName": "fast"}})),
        ],
        shows="(default)",
    ),
]

NOT_STARTING = [
    Broken(
        "deployment/mistyped",
        "the registry has no image .*/pyhton:v1",
        [deployment("mistyped", image="REGISTRY/pyhton:v1")],
    ),
    Broken(
        "pod/unbuilt",
        "image unbuilt:v1 is not on node NODE",
        [pod("unbuilt", image="unbuilt:v1", imagePullPolicy="Never")],
    ),
    Broken("pod/capital", "/Python:v1 is not a valid image name", [pod("capital", image="REGISTRY/Python:v1")]),
    Broken(
        "pod/private",
        "pull secret regcerd does not exist",
        [pod("private", image="PRIVATE/python:v1", spec={"imagePullSecrets": [{"name": "regcerd"}]})],
    ),
    Broken("deployment/arm", "not match the architecture", [deployment("arm", image="arm:v1", command=["/program"])]),
    Broken(
        "deployment/unset",
        "ConfigMap settings does not exist",
        [deployment("unset", env=variable("configMapKeyRef", "settings", "mode"))],
    ),
    Broken(
        "pod/keyless",
        "ConfigMap colors has no key mode",
        [
            manifest("ConfigMap", "colors", data={"sky": "blue"}),
            pod("keyless", env=variable("configMapKeyRef", "colors", "mode")),
        ],
    ),
    Broken(
        "pod/secretless",
        "Secret passwords does not exist",
        [pod("secretless", **mounting({"secret": {"secretName": "passwords"}}))],
    ),
    Broken(
        "deployment/root",
        "runAsNonRoot, but its image runs as root",
        [deployment("root", securityContext={"runAsNonRoot": True})],
    ),
    Broken(
        "pod/homeless",
        "/lost is not a directory on node NODE",
        [pod("homeless", **mounting({"hostPath": {"path": "SCRATCH/lost", "type": "Directory"}}))],
    ),
    Broken(
        "pod/restored",
        "data of its claim kept is not on node NODE",
        [
            manifest("PersistentVolume", "kept", namespace="", spec=LOST_VOLUME),
            claim("kept", storageClassName="", volumeName="kept"),
            pod("restored", **mounting({"persistentVolumeClaim": {"claimName": "kept"}})),
        ],
    ),
    Broken(
        "replicationcontroller/old",
        "runAsNonRoot",
        [
            manifest(
                "ReplicationController",
                "old",
                spec={"template": template("old", securityContext={"runAsNonRoot": True})},
            )
        ],
    ),
    Broken(
        "deployment/typo",
        "its container has no executable pyhton3",
        [deployment("typo", command=["pyhton3"], args=["-c", "import time; time.sleep(1e6)"])],
    ),
]

ENDING = [
    Broken(
        "deployment/crash",
        "exited with code 3.*DATABASE_URL is not set",
        [deployment("crash", "echo starting; echo DATABASE_URL is not set >&2; exit 3")],
        shows="starting\nDATABASE_URL is not set",
    ),
    Broken(
        "deployment/hungry",
        "exceeded its memory limit of 48Mi",
        [
            deployment(
                "hungry",
                "exec python3 -c 'import time; kept = b\"x\" * (60 << 20); time.sleep(1e6)'",
                resources={"limits": {"memory": "48Mi"}},
            )
        ],
    ),
    Broken("deployment/brief", "exited successfully", [deployment("brief", "echo all done")], shows="all done"),
    Broken(
        "pod/unprepared",
        "init container migrate .*no such table",
        [
            pod(
                "unprepared",
                spec={
                    "initContainers": [
                        {"name": "migrate", "image": IMAGE, "command": ["sh", "-c", "echo no such table; exit 1"]}
                    ]
                },
            )
        ],
        shows="no such table",
    ),
    Broken(
        "deployment/probed",
        "liveness probe .*port 9090.*listens on 8080",
        [deployment("probed", SERVE, livenessProbe=probe(9090))],
    ),
    Broken(
        "deployment/unready",
        "readiness probe .*port 80,.*listens on 8080",
        [deployment("unready", SERVE, readinessProbe=probe(80))],
    ),
    Broken(
        "deployment/astray",
        "readiness probe .*/healthz.*404",
        [deployment("astray", SERVE, readinessProbe=probe(8080, "/healthz"))],
    ),
    Broken(
        "deployment/operator",
        "service account reader has no role that lets it list pods",
        [
            manifest("ServiceAccount", "reader"),
            deployment("operator", LIST_PODS, spec={"serviceAccountName": "reader"}),
        ],
    ),
    Broken(
        "pod/hoarder",
        "emptyDir data .*size limit of 1Mi",
        [
            pod(
                "hoarder",
                f"python3 -c 'print(1500000 * chr(120))' > /data/file; {WAIT}",
                **mounting({"emptyDir": {"sizeLimit": "1Mi"}}),
            )
        ],
    ),
    Broken("job/failed", "with code 2.*bad row 17", [job("failed", "echo bad row 17; exit 2")], shows="bad row 17"),
    Broken(
        "job/slow",
        "longer than its deadline of 1 s",
        [job("slow", WAIT, activeDeadlineSeconds=1)],
        shows="activeDeadlineSeconds: 1",
    ),
]

WITHOUT_PODS = [
    Broken(
        "job/nobody",
        "service account builder does not exist",
        [job("nobody", "true", {"serviceAccountName": "builder"})],
    ),
    Broken(
        "deployment/many -n small",
        "quota few allows pods=1",
        [
            namespace("small"),
            manifest("ResourceQuota", "few", namespace="small", spec={"hard": {"pods": "1"}}),
            deployment("many", namespace="small", replicas=2),
        ],
    ),
    Broken(
        "deployment/vague -n counted",
        "quota memory requires requests.memory",
        [
            namespace("counted"),
            manifest("ResourceQuota", "memory", namespace="counted", spec={"hard": {"requests.memory": "1Gi"}}),
            deployment("vague", namespace="counted"),
        ],
    ),
    Broken(
        "deployment/hooked -n guarded",
        "webhook guard.example.test of ValidatingWebhookConfiguration guard cannot be called",
        [
            namespace("guarded", guarded="yes"),
            manifest(
                "ValidatingWebhookConfiguration", "guard", "admissionregistration.k8s.io/v1", "", webhooks=[GUARD]
            ),
            deployment("hooked", namespace="guarded"),
        ],
    ),
    Broken(
        "deployment/mighty -n strict",
        "Pod Security level baseline.*privileged",
        [
            namespace("strict", **{"pod-security.kubernetes.io/enforce": "baseline"}),
            deployment("mighty", namespace="strict", securityContext={"privileged": True}),
        ],
        shows="privileged: true",
    ),
]

UNREACHABLE = [
    Broken(
        "service/lost",
        "no pod has the label app=webb",
        [deployment("web", SERVE, ports=[{"name": "web", "containerPort": 8080}]), service("lost", "webb", 8080)],
    ),
    Broken("service/deaf", "port 80,.*listens on 8080", [service("deaf", "web", 80)]),
    Broken("service/nameless", "no port named http", [service("nameless", "web", "http")]),
    Broken(
        "service/shy",
        "only on 127.0.0.1:8080",
        [deployment("shy", f"{SERVE} --bind 127.0.0.1"), service("shy", "shy", 8080)],
        shows="--bind 127.0.0.1",
    ),
    Broken(
        "service/walled",
        "network policy wall denies all ingress",
        [
            deployment("walled", SERVE),
            service("walled", "walled", 8080),
            manifest(
                "NetworkPolicy",
                "wall",
                "networking.k8s.io/v1",
                spec={"podSelector": {"matchLabels": {"app": "walled"}}},
            ),
        ],
    ),
    Broken("service/crash", "DATABASE_URL is not set", [service("crash", "crash", 8080)], shows="DATABASE_URL"),
    Broken(
        "ingress/shop",
        "port 8080 of service web, which has only 80",
        [service("web", "web", 8080), ingress("shop", "web", 8080)],
    ),
    Broken("ingress/blog", "service wbe, which does not exist", [ingress("blog", "wbe", 80)]),
    Broken("ingress/other", "class nginx does not exist", [ingress("other", "web", 80, ingressClassName="nginx")]),
]


def python(code: str) -> Manifest:
    return {"command": ["python3", "-Suc", f"import os, socket, time; {code}; time.sleep(1e6)"]}


MISCONFIGURED = [
    Broken(
        "deployment/linked",
        "the URL that Kubernetes puts in CACHE_PORT for Service cache",
        [service("cache", "web", 8080), deployment("linked", **python("int(os.environ.get('CACHE_PORT', 1))"))],
    ),
    Broken(
        "deployment/sealed",
        "cannot write /data, because it sets readOnlyRootFilesystem",
        [deployment("sealed", **python("os.mkdir('/data')"), securityContext={"readOnlyRootFilesystem": True})],
        shows="readOnlyRootFilesystem: true",
    ),
    Broken(
        "deployment/misdirected",
        "cannot connect to web:8080: Service web has no port 8080, only 80",
        [deployment("misdirected", "echo dial tcp web:8080: connection refused; exit 1")],
        shows="web:8080",
    ),
    Broken(
        "deployment/covered",
        "volume data, mounted on /etc, hides /etc/passwd of the image",
        [
            deployment(
                "covered",
                **python("open('/etc/passwd')"),
                volumeMounts=[{"name": "data", "mountPath": "/etc"}],
                spec={"volumes": [{"name": "data", "emptyDir": {}}]},
            )
        ],
        shows="mountPath: /etc",
    ),
    Broken(
        "deployment/unprivileged",
        r"runs as user 1000, which may not create files in /etc \(owner 0:0, mode 0755\)",
        [deployment("unprivileged", **python("open('/etc/cache', 'w')"), securityContext={"runAsUser": 1000})],
        shows="runAsUser: 1000",
    ),
    Broken(
        "deployment/private",
        r"runs as user 1000, which may not read /data/key \(owner 0:0, mode 0400\)",
        [
            manifest("Secret", "private", stringData={"key": "value"}),
            deployment(
                "private",
                **python("open('/data/key')"),
                **mounting({"secret": {"secretName": "private", "defaultMode": 0o400}}),
                securityContext={"runAsUser": 1000},
            ),
        ],
    ),
    Broken(
        "deployment/elsewhere",
        "etc/passwd is in /, not in its working directory /tmp",
        [deployment("elsewhere", **python("open('etc/passwd')"), workingDir="/tmp")],
    ),
    Broken(
        "deployment/patient",
        "waiting for its init container wait, and its command uses postgres: namespace default has no Service postgres",
        [
            deployment(
                "patient",
                spec={
                    "initContainers": [
                        {"name": "wait", "image": IMAGE, "command": ["sh", "-c", f"nc postgres 5432 2>&- || {WAIT}"]}
                    ]
                },
            )
        ],
        shows="kubernetes",
    ),
    Broken(
        "ingress/secure",
        "as HTTPS to port 8080 of pod web-.*, which speaks plain HTTP",
        [
            ingress("secure", "web", 80)
            | {"metadata": {"name": "secure", "annotations": {"nginx.ingress.kubernetes.io/backend-protocol": "HTTPS"}}}
        ],
    ),
]

THINGS = [*WITHOUT_NODE, *NOT_STARTING, *ENDING, *MISCONFIGURED, *WITHOUT_PODS, *UNREACHABLE]
