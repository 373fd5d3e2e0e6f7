"""ctl and the real kubectl on one cluster: the same arguments produce the same output."""

import asyncio
import base64
import json
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from support.waiting import until

from knarr.protos.k8s import core_v1_pb2
from knarr.protos.knarr import stream_pb2
from knarr.streams.spdy import handshake as spdy
from knarr.streams.websocket import handshake as websocket

KUBECTL = shutil.which("kubectl", path=f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}")
pytestmark = pytest.mark.skipif(KUBECTL is None, reason="kubectl is not installed")
REST = True

ATTEMPTS = 5
"""The cluster may change between the two commands; in that case both are run again."""

SERVE = "import http.server as h; h.ThreadingHTTPServer(('', 8000), h.SimpleHTTPRequestHandler).serve_forever()"


DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: rolled}
spec:
  selector: {matchLabels: {app: rolled}}
  template:
    metadata: {labels: {app: rolled}}
    spec:
      containers:
      - {name: c, image: "python:host", imagePullPolicy: Never, command: [python3, -c, "import signal; signal.pause()"]}
"""


OTHERS = """
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: yearly}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: held}
spec: {suspend: true, completions: 2, template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: nowhere}
spec:
  selector: {matchLabels: {a: b}}
  template: {metadata: {labels: {a: b}}, spec: {nodeSelector: {no: such}, containers: [{name: c, image: i}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: none}
spec:
  replicas: 0
  selector: {matchLabels: {a: b}}
  template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}
  volumeClaimTemplates:
  - {metadata: {name: v}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: most}
spec: {maxUnavailable: 1, selector: {matchLabels: {a: b}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: here}
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, storageClassName: manual, hostPath: {path: /v}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: some}
spec:
  podSelector: {matchLabels: {app: nobody}}
  policyTypes: [Ingress, Egress]
  ingress:
  - ports: [{port: http}, {port: 80, endPort: 90, protocol: UDP}]
    from:
    - {namespaceSelector: {}, podSelector: {matchLabels: {a: b}}}
    - {ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}
  - {}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: none}
spec: {podSelector: {}, policyTypes: [Egress], egress: [{}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [a.test, b.test], secretName: cert}]
  rules:
  - host: a.test
    http:
      paths:
      - {path: /x, pathType: Prefix, backend: {service: {name: web-lb, port: {number: 8000}}}}
      - {path: /y, pathType: Exact, backend: {service: {name: gone, port: {number: 81}}}}
  - http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web-lb, port: {number: 8000}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: only}
spec: {defaultBackend: {service: {name: web-lb, port: {number: 8000}}}}
"""
"""One of each kind that starts nothing."""


@pytest.fixture(scope="module")
def populated(cluster: Any) -> Iterator[Any]:
    """The cluster with a controller of two pods, a service and a few plain objects."""
    image = ["--image=python:host", "--image-pull-policy=Never"]
    cluster.ctl("run", "web", *image, "--port=8000", "--replicas=2", "--command", "--", "python3", "-c", SERVE)
    cluster.ctl("expose", "rc", "web", "--type=LoadBalancer", "--name=web-lb")
    cluster.ctl("create", "configmap", "settings", "--from-literal=a=1")
    cluster.ctl("create", "secret", "generic", "hidden", "--from-literal=a=1")
    cluster.ctl("apply", "-f", "-", stdin=DEPLOYMENT + OTHERS)
    cluster.ctl("rollout", "status", "deploy/rolled", "--timeout=60s")
    cluster.ctl("autoscale", "deploy/rolled", "--max=3", "--memory=1Gi")
    cluster.ctl("wait", "rc/web", "--for=jsonpath={.status.readyReplicas}=2", "--timeout=60s")
    cluster.ctl("wait", "svc/web-lb", "--for=jsonpath={.status.loadBalancer.ingress[0].ip}", "--timeout=30s")
    yield cluster
    objects = "hpa/rolled deploy/rolled rc/web svc/web-lb configmap/settings secret/hidden"
    cluster.ctl("delete", *objects.split(), "--no-wait")


@pytest.fixture
def kubectl(populated: Any) -> Callable[..., subprocess.CompletedProcess[str]]:
    environment = {**os.environ, "KUBECONFIG": str(populated.layout.kubeconfig)}

    def run(*args: str) -> subprocess.CompletedProcess[str]:
        assert KUBECTL is not None
        return subprocess.run([KUBECTL, *args], env=environment, capture_output=True, text=True, timeout=60)

    return run


@pytest.mark.parametrize(
    "line",
    [
        "get pods",
        "get pods -o wide",
        "get pods -A --show-labels",
        "get pods -L run --no-headers",
        "get rc,svc,ep",
        "get rc,svc,ep --no-headers",
        "get all",
        "get nodes -o wide",
        "get ip,servicecidrs,flowschemas,prioritylevelconfigurations",
        "get horizontalpodautoscalers.v1.autoscaling",
        "get namespaces",
        "get configmaps,secrets",
        "get events",
        "get pods -o name",
        "get pods -o yaml",
        "get svc web-lb -o json",
        "get svc web-lb -o kyaml",
        "get deploy rolled --subresource=status",
        "get deploy rolled --subresource=scale -o yaml",
        "get deploy --subresource=scale",
        "get rc --chunk-size=1 --template={{.kind}}",
        "get pods -o jsonpath={.items[*].status.podIP}",
        "get pods -o custom-columns=NAME:.metadata.name,IP:.status.podIP,NONE:.spec.nothing",
        "get pods --sort-by=.metadata.name",
        "get pods -l run=nothing",
        "get pods -n kube-system",
        "get pv,pvc,sc",
        "get pod nothing",
        "get deployment nothing",
        "describe pods",
        "describe rc web",
        "describe svc",
        "describe endpoints web-lb",
        "describe nodes",
        "describe namespaces",
        "describe configmap settings",
        "describe pod nothing",
        "api-resources",
        "api-versions",
        "get --raw /version",
        "get --raw /api/v1/namespaces/nothing",
        "get --raw /api/v1/pods --as=ann",
        "get pods --raw /version",
        "delete pod nothing",
        "delete pod nothing --dry-run=server",
        "delete rc,svc --all --dry-run=server -o name",
        "delete rc,svc --all --dry-run=client -o name",
        "get svc web-lb -o jsonpath={.spec}",
        "scale rc nothing --replicas=2",
        "scale rc web --replicas=2",
        "annotate rc web note=hello --overwrite",
        "label rc web run=other",
        "label rc web run=web",
        "label rc web nothing-",
        "label rc web --list",
        "label rc web nothing --list",
        "label rc web a=b --dry-run=client",
        "annotate rc web n=1 --dry-run=server -o yaml",
        "patch rc/web svc/web-lb cm/nothing -p {}",
        "logs rc/web --tail=1",
        "logs rc/web --tail=1 --all-pods --ignore-errors",
        "logs -l run=web -f --max-log-requests=1",
        "exec rc/web -q -- true",
        "wait pods --for=condition=Ready --all -A",
        "api-resources --sort-by=kind --api-group=apps -o wide",
        "api-resources --verbs=list,create --categories=all --namespaced -o name",
        "top pods --field-selector=metadata.name=nothing",
        "top nodes --show-capacity --no-headers",
        "events --for=deploy/rolled --types=Warning",
        "auth whoami -o jsonpath={.status.userInfo.username}",
        "scale rc web --replicas=2 --dry-run=client",
        "scale rc web --replicas=2 --timeout=5s -o name",
        "scale rc web --replicas=2 --resource-version=1",
        "rollout status deploy/rolled --revision=7",
        "rollout restart deploy/nothing",
        "rollout history deploy/rolled --revision=1 -o name",
        "uncordon nothing --dry-run=server",
        "taint nodes --all a=b:NoSchedule --dry-run=client -o name",
        "set env deploy/rolled -e=A=1 --dry-run=server -o jsonpath={.spec.template.spec.containers[0].env}",
        "set env deploy/rolled --list --resolve",
        "label rc web a=b --resource-version=1",
        "wait rc/web --for=jsonpath={.status.replicas}=2",
        "wait rc/web --for=jsonpath={.status.replicas}=9 --timeout=1s",
        "rollout status deploy/rolled",
        "rollout history deploy/rolled",
        "describe deploy rolled",
        "describe rs",
        "get deploy,rs -o wide",
        "describe job,cronjob,ds,sts,pdb,pv,sc",
        "set image deploy/rolled c=other:v2 --dry-run=server",
        "set env deploy/rolled A=1 --dry-run=server",
        "set env deploy/rolled --list",
        "set env deploy/rolled --from=cm/settings --prefix=my_ --dry-run=server -o jsonpath={.spec.template}",
        "set env deploy/rolled --from=secret/hidden --keys=a B=1 --dry-run=server -o jsonpath={.spec.template.spec}",
        "set env deploy/rolled --from=rc/web",
        "set serviceaccount deploy/rolled robot --dry-run=server",
        "set selector svc/web-lb a=b,c=d --dry-run=server -o jsonpath={.spec.selector}",
        "set selector rc/web a=b",
        "set resources deploy/rolled --limits=memory=64Mi --dry-run=server",
        "taint nodes --all gone-",
        "taint nodes nothing a=b:NoSchedule",
        "taint pods x a=b:NoSchedule",
        "cordon nothing",
        "auth whoami",
        "auth can-i delete pods",
        "auth can-i get nodes",
        "auth can-i get pods/web --subresource=log --as=ann",
        "auth can-i get /metrics",
        "auth can-i get nothing",
        "auth can-i --list",
        "top pods",
        "top pods -A --containers --no-headers",
        "top pods -l run=nothing",
        "top pod nothing",
        "top nodes --sort-by=memory",
        "drain nothing",
        "describe hpa rolled",
        "describe netpol",
        "describe ingress",
        "get ing,ingressclass",
        "get netpol",
    ],
)
def test_ctl_prints_what_kubectl_prints(populated: Any, kubectl: Callable[..., Any], line: str) -> None:
    closest = None
    for _ in range(ATTEMPTS):
        started = time.monotonic()
        actual = populated.run(*line.split())
        expected = kubectl(*line.split())
        actual.stdout = re.sub(r"(?m)^URL: .*\n", "", actual.stdout)  # only ctl's descriptions have it
        if actual.stderr == expected.stderr and is_same_but_later(
            actual.stdout, expected.stdout, time.monotonic() - started
        ):
            break
        if actual.stderr == expected.stderr and mask_ages(actual.stdout) == mask_ages(expected.stdout):
            closest = actual, expected
    else:  # on a busy host, the length of an age may change on every attempt
        actual, expected = closest or (actual, expected)
        assert mask_ages(actual.stdout) == mask_ages(expected.stdout)
    assert actual.stderr == expected.stderr
    assert actual.returncode == expected.returncode


AGE = r"\b(?:\d+[smhd]){1,2}\b"


def is_same_but_later(one: str, other: str, seconds: float) -> bool:
    """Whether the texts differ only in digits of ages, and no age by more than ``seconds``."""
    ages = zip(re.findall(AGE, one), re.findall(AGE, other), strict=False)
    masked = (re.sub(AGE, lambda age: re.sub(r"\d", "0", age[0]), text) for text in (one, other))
    return len(set(masked)) == 1 and all(abs(in_seconds(a) - in_seconds(b)) <= seconds + 1 for a, b in ages)


def in_seconds(age: str) -> int:
    """The seconds of an age such as 2m10s."""
    return sum(
        int(number) * {"s": 1, "m": 60, "h": 3600, "d": 86400}[unit] for number, unit in re.findall(r"(\d+)(\w)", age)
    )


def mask_ages(text: str) -> str:
    """Return the text without its ages, and without the spaces that depend on their length."""
    return re.sub(r" +", " ", re.sub(AGE, "AGE", text))


def test_events_are_the_same_in_the_order_of_their_seconds(populated: Any, kubectl: Callable[..., Any]) -> None:
    """kubectl's sort is unstable, so events within the same second have no particular order."""
    for _ in range(ATTEMPTS):
        actual = populated.ctl("events").splitlines()
        expected = kubectl("events").stdout.splitlines()
        if actual[0] == expected[0] and sorted(map(mask_ages, actual)) == sorted(map(mask_ages, expected)):
            break
    assert actual[0] == expected[0]
    assert sorted(map(mask_ages, actual)) == sorted(map(mask_ages, expected))


def test_a_new_user_works_with_kubectl(populated: Any, kubectl: Callable[..., Any]) -> None:
    populated.ctl("config", "add-user", "eve", "--group=guests")
    assert "[guests system:authenticated]" in kubectl("--context=eve", "auth", "whoami").stdout


def test_exec_exits_as_with_kubectl(populated: Any, kubectl: Callable[..., Any]) -> None:
    args = ("exec", "rc/web", "--", "python3", "-c", "print('x'); raise SystemExit(3)")
    actual = populated.run(*args)
    expected = kubectl(*args)
    assert (actual.stdout, actual.stderr, actual.returncode) == (expected.stdout, expected.stderr, expected.returncode)
    assert actual.stdout == "x\n"


def test_old_versions_of_kubectl_exec_over_spdy(populated: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false")
    monkeypatch.setenv("KUBECONFIG", str(populated.layout.kubeconfig))
    args = ["exec", "-i", "rc/web", "--", "python3", "-c", "print(len(input())); raise SystemExit(3)"]
    result = subprocess.run([str(KUBECTL), *args], input="x" * 100_000, capture_output=True, text=True, timeout=60)
    assert (result.stdout, result.returncode) == ("100000\n", 3)


async def send_and_leave(cluster: Any, transport: str, pod: str, command: list[str], data: bytes) -> None:
    """Start a command, send its input, and disconnect without closing stdin or reading the output."""
    if transport == "grpc":
        target = stream_pb2.ContainerRef(namespace="default", pod=pod)
        start = stream_pb2.ExecStart(target=target, command=command, stdin=True, stdout=True)
        async with cluster.client() as client:
            call = client.exec()
            await call.write(stream_pb2.ExecRequest(start=start))
            await call.write(stream_pb2.ExecRequest(stdin=data))
            await client.get(core_v1_pb2.Pod, pod, "default")  # by then the client has sent what it had buffered
            call.cancel()
        return
    server = yaml.safe_load(cluster.layout.kubeconfig.read_text())["clusters"][0]["cluster"]["server"]
    query = urllib.parse.urlencode({"command": command, "stdin": "true", "stdout": "true"}, doseq=True)
    url = f"{server}/api/v1/namespaces/default/pods/{pod}/exec?{query}"
    tls = cluster.layout.admin_tls().client_context(["http/1.1"])
    if transport == "websocket":
        async with websocket.connect(url, ["v4.channel.k8s.io"], tls) as socket:
            await socket.send(b"\0" + data)
            await socket.close()
        return
    async with spdy.connect(url, ["v4.channel.k8s.io"], tls) as link:
        for number, name in ((1, "error"), (3, "stdin"), (5, "stdout")):
            await link.send(link.codec.open(number, {"streamtype": name}))
            await link.next_event()
        for offset in range(0, len(data), 32768):
            await link.send(link.codec.data(3, data[offset : offset + 32768]))
        await link.flush()


@pytest.mark.parametrize("transport", ["websocket", "spdy", "grpc"])
def test_exec_delivers_the_input_of_a_disconnected_client(populated: Any, transport: str) -> None:
    """The commands write more than a pipe holds, and only then read their input."""
    pod = populated.ctl("get", "pods", "-l", "run=web", "-o", "name").split()[0].removeprefix("pod/")
    sizes = [1, 300_000, 1_500_000]
    directory = f"/dev/shm/{transport}"
    script = f"""import os, sys, time
while not os.path.exists("{directory}"): time.sleep(0.05)
for _ in range(30): print("x" * 10_000, flush=True); time.sleep(0.005)
open(f"{directory}/{{len(sys.stdin.buffer.read())}}", "w")"""

    async def send_all() -> None:
        command = ["python3", "-c", script]
        await asyncio.gather(*(send_and_leave(populated, transport, pod, command, bytes(size)) for size in sizes))

    def received() -> list[int] | None:
        program = f"import os; os.makedirs('{directory}', exist_ok=True); print(*os.listdir('{directory}'))"
        names = populated.ctl("exec", pod, "--", "python3", "-c", program).split()
        return sorted(map(int, names)) if len(names) == len(sizes) else None

    asyncio.run(send_all())
    assert until(received, "the end of the commands") == sizes


def test_kubelet_endpoints_are_proxied_by_the_api_server(populated: Any, kubectl: Callable[..., Any]) -> None:
    node = kubectl("get", "nodes", "-o", "name").stdout.split()[0].removeprefix("node/")
    page = kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/metrics/resource")
    assert 'container_cpu_usage_seconds_total{container="web"' in page.stdout, page.stderr


def test_kubectl_and_ctl_read_each_others_writes(populated: Any, kubectl: Callable[..., Any], tmp_path: Path) -> None:
    manifest = tmp_path / "m.yaml"
    manifest.write_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shared}\ndata: {a: '1'}\n")
    assert kubectl("apply", "-f", str(manifest)).stdout == "configmap/shared created\n"
    assert populated.ctl("apply", "-f", str(manifest)) == "configmap/shared unchanged\n"
    manifest.write_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shared}\ndata: {b: '2'}\n")
    assert populated.ctl("apply", "-f", str(manifest)) == "configmap/shared configured\n"
    assert kubectl("get", "cm", "shared", "-o", "jsonpath={.data}").stdout == '{"b":"2"}'
    assert kubectl("apply", "-f", str(manifest)).stdout == "configmap/shared unchanged\n"
    assert populated.ctl("delete", "-f", str(manifest)).startswith('configmap "shared" deleted')


@pytest.mark.parametrize(
    "line",
    [
        "set image c=j -o jsonpath={..image}",
        "set env A=b -o jsonpath={..env}",
        "set resources --limits=cpu=1 -o jsonpath={..limits}",
        "label a=b -o jsonpath={.metadata}",
        "annotate a=b -o jsonpath={.metadata}",
        'patch -p {"spec":{"replicas":7}} -o jsonpath={.spec.replicas}',
    ],
)
def test_a_manifest_is_changed_without_the_server(
    populated: Any, kubectl: Callable[..., Any], tmp_path: Path, line: str
) -> None:
    (tmp_path / "m.yaml").write_text(DEPLOYMENT)
    args = [*line.split(), "--local", "-f", str(tmp_path / "m.yaml")]
    actual = populated.run(*args)
    expected = kubectl(*args)
    assert (actual.stdout, actual.stderr, actual.returncode) == (expected.stdout, expected.stderr, expected.returncode)


def test_set_subject_adds_subjects_to_a_binding(populated: Any, kubectl: Callable[..., Any]) -> None:
    flags = ["--user=ann", "--group=staff", "--serviceaccount=default:robot"]
    results = []
    for run in (populated.run, kubectl):
        assert run("create", "rolebinding", "read", "--clusterrole=view", "--user=eve").returncode == 0
        result = run("set", "subject", "rolebinding/read", *flags)
        results.append((result.stdout, populated.get("rolebinding", "read")["subjects"]))
        populated.ctl("delete", "rolebinding", "read")
    assert results[0] == results[1]


MAPS = "".join(
    f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{set: pruned}}}}\n---\n" for name in "ab"
)


def test_apply_prunes_objects_that_are_no_longer_in_the_files(
    populated: Any, kubectl: Callable[..., Any], tmp_path: Path
) -> None:
    both = tmp_path / "both.yaml"
    one = tmp_path / "one.yaml"
    both.write_text(MAPS)
    one.write_text(MAPS.partition("---")[0])
    flags = ["--prune", "--prune-allowlist=core/v1/ConfigMap"]
    for run in (populated.run, kubectl):
        assert run("apply", "-f", str(both)).returncode == 0
        assert "without explicitly passing --all" in run("apply", "-f", str(one), *flags).stderr
        result = run("apply", "-f", str(one), *flags, "-l", "set=pruned")
        assert result.stdout == "configmap/a unchanged\nconfigmap/b pruned\n"
        assert run("apply", "view-last-applied", "cm/a", "-o", "json").stdout.count('"pruned"') == 1
        assert run("delete", "cm", "-l", "set=pruned").returncode == 0


def test_apply_force_recreates_an_object_with_immutable_changes(populated: Any, tmp_path: Path) -> None:
    [job] = [part for part in OTHERS.split("---") if "kind: Job" in part]
    manifest = tmp_path / "job.yaml"
    manifest.write_text(job.replace("image: i", "image: j"))
    assert "field is immutable" in populated.run("apply", "-f", str(manifest)).stderr
    assert populated.ctl("apply", "-f", str(manifest), "--force") == "job.batch/held configured\n"
    manifest.write_text(job)
    assert populated.ctl("replace", "-f", str(manifest), "--force", "--timeout=30s") == "job.batch/held replaced\n"


@pytest.mark.parametrize(
    "line",
    [
        "label a=b --overwrite",
        "annotate a=b",
        "describe",
        "patch -p {}",
        "scale --replicas=0",
        "wait --for=create",
        "set image c=j --dry-run=server",
    ],
)
def test_a_manifest_selects_the_object(populated: Any, kubectl: Callable[..., Any], tmp_path: Path, line: str) -> None:
    [manifest] = [part for part in OTHERS.split("---") if "StatefulSet" in part]
    (tmp_path / "below").mkdir()
    (tmp_path / "below" / "m.yaml").write_text(manifest)
    args = [*line.split(), "-R", "-f", str(tmp_path)]
    for _ in range(2):  # the first may change something
        actual = populated.run(*args)
        expected = kubectl(*args)
    output = actual.stdout.replace(" (no change)", "")  # kubectl's patch compares with the content of the file
    assert (mask_ages(output), actual.stderr) == (mask_ages(expected.stdout), expected.stderr)
    assert actual.returncode == expected.returncode == 0


def test_client_side_and_server_side_diffs_match_kubectl(
    populated: Any, kubectl: Callable[..., Any], tmp_path: Path
) -> None:
    manifest = tmp_path / "m.yaml"
    manifest.write_text(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings, labels: {a: b}}\ndata: {new: '1'}\n"
    )
    for flags, code in (("", 1), ("--server-side", 1), ("-l a=c", 0)):
        actual, expected = (run("diff", "-f", str(manifest), *flags.split()) for run in (populated.run, kubectl))
        assert actual.returncode == expected.returncode == code, actual.stderr
        changes = [
            [line for line in result.stdout.splitlines() if line[0] in "+-"][2:] for result in (actual, expected)
        ]
        assert changes[0] == changes[1]


def test_the_objects_of_a_file_are_edited(populated: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = tmp_path / "m.yaml"
    manifest.write_text("{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}")
    monkeypatch.setenv("KUBE_EDITOR", "sed -i 's/ a:/ edited:/'")
    assert populated.ctl("edit", "-f", str(manifest)) == "configmap/settings edited\n"
    monkeypatch.setenv("KUBE_EDITOR", "sed -i 's/ edited:/ a:/'")
    assert populated.ctl("edit", "cm/settings") == "configmap/settings edited\n"


def test_a_token_is_bound_to_its_pod(populated: Any) -> None:
    [pod, *_] = populated.ctl("get", "pods", "-l", "run=web", "-o", "name").split()
    bound = ["--bound-object-kind=Pod", f"--bound-object-name={pod.removeprefix('pod/')}"]
    token = populated.ctl("create", "token", "default", *bound, "-o", "jsonpath={.status.token}")
    claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "==="))
    assert claims["kubernetes.io"]["pod"]["name"] == pod.removeprefix("pod/")


def test_server_side_apply_matches_kubectl(populated: Any, kubectl: Callable[..., Any], tmp_path: Path) -> None:
    manifest = tmp_path / "m.yaml"

    def apply(run: Callable[..., Any], value: str, *flags: str) -> Any:
        text = f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: owned}}\ndata: {{a: '{value}'}}\n"
        manifest.write_text(text)
        return run("apply", "--server-side", "-f", str(manifest), *flags)

    assert apply(populated.run, "0").stdout == apply(kubectl, "1").stdout == "configmap/owned serverside-applied\n"
    actual, expected = (apply(run, "2", "--field-manager=other") for run in (populated.run, kubectl))
    assert actual.returncode == expected.returncode == 1
    assert actual.stderr.splitlines()[0] == 'error: Apply failed with 1 conflict: conflict with "kubectl": .data.a'
    assert expected.stderr.splitlines()[0] == actual.stderr.splitlines()[0]
    assert apply(kubectl, "2", "--field-manager=other", "--force-conflicts").returncode == 0
    args = ("get", "cm", "owned", "-o", "yaml", "--show-managed-fields")
    assert populated.ctl(*args) == kubectl(*args).stdout
    assert apply(populated.run, "2").returncode == 0
    populated.ctl("delete", "cm", "owned")


@pytest.mark.parametrize(
    "line",
    [
        "debug POD --image=i -c added --env=A=b --copy-to=copy -- sh -c date",
        "debug POD --image=i -c web --copy-to=copy",
        "debug POD -c web --copy-to=copy --share-processes=false --profile=sysadmin -- date",
    ],
)
def test_a_debug_copy_matches_kubectl(populated: Any, kubectl: Callable[..., Any], line: str) -> None:
    [pod, *_] = populated.ctl("get", "pods", "-l", "run=web", "-o", "name").split()
    flags, _, command = line.replace("POD", pod).partition(" -- ")
    args = [*flags.split(), *([] if "--profile" in line else ["--profile=general"]), "--", *command.split()]
    results = []
    for run in (populated.run, kubectl):
        assert run(*args).returncode == 0
        copy = populated.get("pod", "copy")
        populated.ctl("delete", "pod", "copy", "--now")
        for container in copy["spec"]["containers"]:
            del container["volumeMounts"]  # the token's volume has a random name in each pod
        del copy["spec"]["volumes"]
        copy["spec"].pop("nodeName", None)  # it may have one by now
        results.append((copy["spec"], copy["metadata"].get("labels")))
    assert results[0] == results[1]


def test_debug_adds_an_ephemeral_container(populated: Any, kubectl: Callable[..., Any]) -> None:
    [pod, *_] = populated.ctl("get", "pods", "-l", "run=web", "-o", "name").split()
    script = "print('serve_forever' in open('/proc/1/cmdline').read(), input())"
    image = ["--image=python:host", "--image-pull-policy=Never"]
    command = ["-i", "--target=web", "--", "python3", "-c", script]
    actual = populated.run("debug", pod, "-c=ours", *image, *command, stdin="hello\n")
    assert (actual.returncode, actual.stdout.splitlines()[-1], actual.stderr) == (0, "True hello", "")
    assert kubectl("debug", pod, "-c=theirs", "--profile=general", *image, "--", "true").returncode == 0
    actual, expected = populated.get(pod)["spec"]["ephemeralContainers"]
    assert actual.keys() - expected.keys() == {"stdin", "targetContainerName"}
    assert actual["securityContext"] == expected["securityContext"]


def test_a_debugging_pod_sees_its_node(populated: Any) -> None:
    [node] = populated.ctl("get", "nodes", "-o", "name").split()
    image = ["--image=python:host", "--image-pull-policy=Never"]
    paths = f"'/host{populated.state_dir}/up.json', '/proc/{os.getpid()}'"
    script = f"import os; input(); print(*map(os.path.exists, [{paths}]))"  # waits until the client has attached
    result = populated.run("debug", node, "-i", *image, "--", "python3", "-c", script, stdin="go\n")
    assert result.returncode == 0
    announcement, output = result.stdout.splitlines()
    assert output == "True True"
    populated.ctl("delete", "pod", announcement.split()[3], "--now")


def test_port_forward_reaches_the_pod(populated: Any) -> None:
    assert KUBECTL is not None
    environment = {**os.environ, "KUBECONFIG": str(populated.layout.kubeconfig)}
    command = [KUBECTL, "port-forward", "svc/web-lb", ":8000", "--address=127.0.0.1"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as forwarding:
        try:
            assert forwarding.stdout is not None
            address = forwarding.stdout.readline().split()[2]
            with urllib.request.urlopen(f"http://{address}/", timeout=30) as response:
                assert response.status == 200
        finally:
            forwarding.terminate()


def test_a_role_grants_only_its_permissions(populated: Any, kubectl: Callable[..., Any]) -> None:
    assert "is forbidden" in kubectl("get", "pods", "--as=ann").stderr
    populated.ctl("create", "rolebinding", "ann", "--clusterrole=view", "--user=ann")
    assert "web-" in kubectl("get", "pods", "--as=ann").stdout
    assert "is forbidden" in kubectl("get", "secrets", "--as=ann").stderr
    assert populated.ctl("auth", "can-i", "list", "pods", "--as=ann") == "yes\n"
    populated.ctl("delete", "rolebinding", "ann")


LIST_PODS = """
import ssl, urllib.error, urllib.request
home = "/var/run/secrets/kubernetes.io/serviceaccount/"
token, namespace = (open(home + name).read() for name in ("token", "namespace"))
url = f"https://kubernetes.default/api/v1/namespaces/{namespace}/pods"
request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
try:
    print(urllib.request.urlopen(request, context=ssl.create_default_context(cafile=home + "ca.crt")).status)
except urllib.error.HTTPError as err:
    print(err.code)
"""


def test_a_pod_calls_the_api_with_the_permissions_of_its_service_account(
    populated: Any, kubectl: Callable[..., Any]
) -> None:
    list_pods = ["exec", "rc/web", "--", "python3", "-c", LIST_PODS]
    assert populated.ctl(*list_pods) == "403\n"
    populated.ctl("create", "rolebinding", "robot", "--clusterrole=view", "--serviceaccount=default:default")
    assert populated.ctl(*list_pods) == "200\n"
    populated.ctl("delete", "rolebinding", "robot")
    args = ["create", "token", "default", "--duration=10m"]
    assert populated.ctl(*args).count(".") == kubectl(*args).stdout.count(".") == 2


VERIFY = """
import json, ssl, urllib.request
home = "/var/run/secrets/kubernetes.io/serviceaccount/"
def read(url):
    request = urllib.request.Request(url, headers={"Authorization": "Bearer " + open(home + "token").read()})
    return json.load(urllib.request.urlopen(request, context=ssl.create_default_context(cafile=home + "ca.crt")))
found = read("https://kubernetes.default.svc.cluster.local/.well-known/openid-configuration")
print([key["alg"] for key in read(found["jwks_uri"])["keys"]])
"""


def test_a_pod_discovers_the_token_signing_keys(populated: Any) -> None:
    assert populated.ctl("exec", "rc/web", "--", "python3", "-c", VERIFY) == "['ES256']\n"


def test_a_user_gets_a_certificate(populated: Any, kubectl: Callable[..., Any], tmp_path: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ann")])
    request = x509.CertificateSigningRequestBuilder().subject_name(name).sign(key, hashes.SHA256())
    text = base64.b64encode(request.public_bytes(serialization.Encoding.PEM)).decode()
    spec = {"request": text, "signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"]}
    head = {"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "ann"}}
    populated.ctl("create", "-f", "-", stdin=json.dumps({**head, "spec": spec}))
    populated.ctl("certificate", "approve", "ann")
    populated.ctl("wait", "csr/ann", "--for=jsonpath={.status.certificate}", "--timeout=30s")
    assert kubectl("get", "csr", "ann").stdout.split()[-1] == "Approved,Issued"
    issued = populated.ctl("get", "csr", "ann", "-o", "jsonpath={.status.certificate}")
    (tmp_path / "crt").write_bytes(base64.b64decode(issued))
    pem = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (tmp_path / "key").write_bytes(key.private_bytes(*pem))
    kubectl("config", "set-credentials", "ann", f"--client-certificate={tmp_path}/crt", f"--client-key={tmp_path}/key")
    assert "ann" in kubectl("auth", "whoami", "--user=ann").stdout
    kubectl("config", "delete-user", "ann")
    populated.ctl("delete", "csr", "ann")


def test_diff_and_replace_match_kubectl(populated: Any, kubectl: Callable[..., Any], tmp_path: Path) -> None:
    manifest = tmp_path / "settings.yaml"
    manifest.write_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\ndata: {a: '2'}\n")
    actual, expected = (run("diff", "-f", str(manifest)) for run in (populated.run, kubectl))
    assert changes(actual.stdout) == changes(expected.stdout) == ['-  a: "1"', '+  a: "2"']
    assert actual.returncode == expected.returncode == 1
    assert populated.ctl("replace", "-f", str(manifest)) == kubectl("replace", "-f", str(manifest)).stdout
    assert populated.run("diff", "-f", str(manifest)).returncode == 0


def changes(text: str) -> list[str]:
    """The changed lines of a unified diff."""
    return [line for line in text.splitlines() if re.match(r"[-+](?![-+])", line)]


@pytest.mark.parametrize("name", ["kubeconfig", "config"])
def test_a_token_user_has_its_own_permissions(populated: Any, tmp_path: Path, name: str) -> None:
    flag = f"--kubeconfig={shutil.copy(populated.state_dir / name, tmp_path)}"
    populated.ctl(flag, "config", "set-credentials", "robot", "--token", populated.ctl("create", "token", "default"))
    populated.ctl(flag, "config", "set-context", "--current", "--user=robot")
    assert "system:serviceaccount:default:default" in populated.ctl(flag, "auth", "whoami")
    assert "Forbidden" in populated.run(flag, "get", "secrets").stderr


def test_a_raw_request_has_the_user_of_ctls_current_context(populated: Any) -> None:
    populated.ctl("config", "add-user", "visitor")
    populated.ctl("config", "use-context", "visitor")
    try:
        assert "Forbidden" in populated.run("get", "--raw=/api/v1/secrets").stderr
    finally:
        populated.ctl("config", "use-context", "knarr")


def test_undo_warns_about_an_api_server_that_it_cannot_ask(populated: Any) -> None:
    populated.layout.servers.write_text("127.0.0.1:1\n")
    try:
        assert "127.0.0.1:1 may be missing" in populated.run("undo", stdin="n\n").stderr
    finally:
        populated.layout.servers.unlink()


def test_up_adds_a_kubeconfig_context_unless_disabled(
    populated: Any, kubectl: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "config"
    monkeypatch.setenv("KUBECONFIG", str(file))
    output = populated.ctl("up", "--kubeconfig")
    name = f"knarr-{populated.state_dir.name}"
    assert f"already up ({populated.state_dir})" in output and f"(context {name} in {file})" in output
    environment = {name: value for name, value in os.environ.items() if name != "KNARR_STATE_DIR"}
    for program in ([str(KUBECTL)], [sys.executable, "-m", "knarr.ctl"]):  # over HTTP, and over gRPC
        result = subprocess.run([*program, "get", "rc", "-o", "name"], env=environment, capture_output=True, text=True)
        assert result.stdout == "replicationcontroller/web\n", result.stderr
    assert populated.ctl("config", "current-context") == "knarr\n", "the state directory wins"
    populated.ctl("up", "--no-kubeconfig")
    assert subprocess.run([str(KUBECTL), "config", "delete-context", name], capture_output=True).returncode == 0
    populated.ctl("up", "--no-kubeconfig")
    assert f"name: {name}\n  context" not in file.read_text()
