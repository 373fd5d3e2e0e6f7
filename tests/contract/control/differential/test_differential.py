"""The same command lines through kubectl, ctl's fast path and its full path give the same exit codes and objects.

Each client runs a scenario in a new namespace with the objects of files/objects.yaml. The scenarios are the lines of
commands.txt, pairs of selection flags, and seeded sequences of generated manifests. By default a quick part runs, and
the other lines are long tests; KNARR_TEST_KUBECTL_SEEDS=N runs all of them, with N seeds.
"""

import datetime
import http.client
import ipaddress
import itertools
import json
import os
import random
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from knarr.control.api.codec import yaml_documents
from knarr.control.commands.apply import LAST_APPLIED
from knarr.ctl.client.config import render_config
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.main import ROOT

HERE = Path(__file__).parent
FILES = HERE / "files"
SEEDS = int(os.environ.get("KNARR_TEST_KUBECTL_SEEDS", "0"))
FULL_PATH = "--request-timeout=30s"
"""A flag that is on no allow-list of the fast path."""

NAMESPACED = {
    "api/v1": "configmaps secrets serviceaccounts services pods replicationcontrollers resourcequotas",
    "apis/apps/v1": "deployments statefulsets daemonsets",
    "apis/autoscaling/v2": "horizontalpodautoscalers",
    "apis/batch/v1": "jobs cronjobs",
    "apis/example.com/v1": "widgets",
    "apis/networking.k8s.io/v1": "ingresses networkpolicies",
    "apis/policy/v1": "poddisruptionbudgets",
    "apis/rbac.authorization.k8s.io/v1": "roles rolebindings",
}
CLUSTER_SCOPED = {
    "api/v1": "nodes namespaces",
    "apis/rbac.authorization.k8s.io/v1": "clusterroles clusterrolebindings",
    "apis/scheduling.k8s.io/v1": "priorityclasses",
}
WIDGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {x-kubernetes-preserve-unknown-fields: true, type: object}}
"""
USED_BY = {
    "ConfigMap": r"\bcm\b|configmaps/|-[fk] ",
    "ServiceAccount": r"pod|drain|^run",
    "Pod": r"pod |drain",
    "Deployment": r"web|deploy|reselected",
    "Service": r"svc/front",
    "RoleBinding": r"rolebinding/",
    "Node": r"taint|cordon|drain|node/",
}
"""To save time, an object of files/objects.yaml is created only for scenarios that match the pattern of its kind."""
CREATED_ONLY_BY = {
    **dict.fromkeys(("resourcequotas", "jobs", "ingresses", "roles", "namespaces"), r"create (?!-)"),
    **dict.fromkeys(("clusterroles", "clusterrolebindings", "priorityclasses"), r"create .*NS-x"),
    **dict.fromkeys(("secrets", "poddisruptionbudgets", "widgets"), r"create|custom"),
    "rolebindings": "rolebinding",
    "statefulsets": "statefulset",
    "daemonsets": "daemonset",
    "cronjobs": r"create (?!-)|cronjob",
    "replicationcontrollers": "^run",
    "horizontalpodautoscalers": "autoscale",
    "nodes": USED_BY["Node"],
}
"""Likewise, these resources are listed only after scenarios that match."""
VARYING = [
    (r'"(uid|resourceVersion|[\w./-]*(Timestamp|Time|restartedAt|timeAdded|controller-uid))": "[^"]*"', r'"\1": ""'),
    (r'k:\{\\"uid\\":[^}]*\}', "k:UID"),
    (r'"knarr Update', '"kubectl Update'),  # with --raw, the manager is the user agent
    (r"kube-api-access-\w+", "kube-api-access"),
    (r'"10\.[\d.]+"', '"CLUSTER-IP"'),
]
"""Values that the server chooses, as patterns and their replacements."""

Outcome = tuple[list[int], dict[str, Any]]
"""The exit codes of a scenario's commands, and the objects afterwards."""


class Cluster:
    """Runs scenarios against one API server."""

    def __init__(self, url: str, pem: Path, workdir: Path, kubectl: str, worker: subprocess.Popen[str]) -> None:
        tls = ssl.create_default_context(cafile=pem)
        tls.load_cert_chain(pem)
        self._address = url.removeprefix("https://")
        self._tls = tls
        self._kubectl = [kubectl, f"--server={url}", f"--certificate-authority={pem}"]
        self._kubectl += [f"--client-certificate={pem}", f"--client-key={pem}"]
        self._workdir = workdir
        self._worker = worker
        self._numbers = itertools.count()
        self.log: list[str] = []
        self.fast_commands = 0

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(self._address, context=self._tls, timeout=60)

    def run(self, client: str, commands: Sequence[str]) -> Outcome:
        """Run a scenario with ``client``: kubectl, fast or full."""
        namespace = f"scenario{next(self._numbers):05}"
        script = " ; ".join(commands)
        with closing(self.connect()) as connection:
            request(connection, "POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
            for obj in yaml_documents((FILES / "objects.yaml").read_text().replace("NS", namespace)):
                if re.search(USED_BY[obj["kind"]], script):
                    request(connection, "POST", collection_path(obj, namespace), obj)
            for obj in yaml.safe_load((FILES / "named.yaml").read_text().replace("NS", namespace)):
                if obj["metadata"]["name"] in re.findall(r"[\w-]+", script.replace("NS", namespace)):
                    stored = request(connection, "POST", collection_path(obj, namespace), obj)
                    for revision in revisions_of(stored) if " undo " in script else ():
                        request(connection, "POST", collection_path(revision, namespace), revision)
        codes = [self._run_command(client, command.replace("NS", namespace), namespace) for command in commands]
        with closing(self.connect()) as connection:
            text = json.dumps(collect(connection, namespace, script)).replace(namespace, "NS")
        for pattern, replacement in VARYING:
            text = re.sub(pattern, replacement, text)
        if "--node-port" not in script:
            text = re.sub(r'"nodePort": \d+', '"nodePort": 0', text)
        return codes, json.loads(text)

    def _run_command(self, client: str, command: str, namespace: str) -> int:
        args = shlex.split(command.removeprefix("kubectl "))
        if f"run={namespace}" not in args:  # this selector stands in for the namespace, with -A
            args.insert(0, f"--namespace={namespace}")
        if client == "kubectl" or command.startswith("kubectl "):
            result = subprocess.run(
                [*self._kubectl, *args],
                input="y\nFROM_STDIN=a=b\n",
                capture_output=True,
                text=True,
                cwd=FILES,
                env=environment(self._workdir),
                timeout=60,
                check=False,
            )
            code = result.returncode
            stderr = result.stderr
        else:
            assert self._worker.stdin and self._worker.stdout
            flags = [f"--state-dir={self._workdir}", *([FULL_PATH] if client == "full" else [])]
            if "--raw" in args:  # it needs the HTTP API
                flags.append(f"--config={self._workdir}/http-config")
            print(json.dumps([*flags, *args]), file=self._worker.stdin, flush=True)
            code, stderr, is_fast = json.loads(self._worker.stdout.readline())
            self.fast_commands += is_fast
        self.log.append(f"{client}: {command} -> {code} {stderr.strip()[:300]}")
        return code

    def compare(self, commands: Sequence[str], reason: str = "") -> None:
        """Assert that all clients agree, or with a ``reason`` that ctl's two paths agree and kubectl does not."""
        self.log.clear()
        expected = self.run("kubectl", commands)
        full = self.run("full", commands)
        if any(command.startswith(("apply", "delete")) for command in commands):
            assert self.run("fast", commands) == full, "\n".join(self.log)
        if reason:
            assert full != expected, f"this difference no longer exists: {reason}"
        else:
            assert not [*differences([*expected], [*full])], "\n".join([*self.log, *differences([*expected], [*full])])


def revisions_of(owner: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """What the controller of a workload would have stored for two earlier templates and the current one."""
    name = owner["metadata"]["name"]
    reference = {key: owner[key] for key in ("apiVersion", "kind")} | {"name": name, "uid": owner["metadata"]["uid"]}
    for number, image in enumerate(("first", "second", "a"), 1):
        template = json.loads(json.dumps(owner["spec"]["template"]))
        template["spec"]["containers"][0]["image"] = image
        notes = {"deployment.kubernetes.io/revision": str(number), "kubernetes.io/change-cause": image}
        metadata = {"name": f"{name}-{number}", "labels": {"app": "shop"}, "annotations": notes}
        metadata["ownerReferences"] = [reference | {"controller": True}]
        if owner["kind"] == "Deployment":
            template["metadata"]["labels"]["pod-template-hash"] = str(number)
            body = {"kind": "ReplicaSet", "spec": {"selector": owner["spec"]["selector"], "template": template}}
        else:
            data = {"spec": {"template": template | {"$patch": "replace"}}}
            body = {"kind": "ControllerRevision", "revision": number, "data": data}
        yield {"apiVersion": "apps/v1", "metadata": metadata, **body}


def differences(expected: Any, actual: Any, path: str = "") -> Iterator[str]:
    if isinstance(expected, list) and isinstance(actual, list):
        expected = dict(enumerate(expected))
        actual = dict(enumerate(actual))
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected | actual:
            yield from differences(expected.get(key, "absent"), actual.get(key, "absent"), f"{path}/{key}")
    elif expected != actual:
        yield f"{path}: kubectl {expected!r:.200}, ctl {actual!r:.200}"


def environment(home: Path) -> dict[str, str]:
    return {"HOME": str(home), "PATH": os.environ["PATH"], "KUBE_EDITOR": "sed -i s/tier:/edited:/"}


def request(connection: http.client.HTTPSConnection, method: str, path: str, body: Any = None) -> Any:
    connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    content = json.load(response)
    assert response.status < 300 or content["reason"] == "AlreadyExists", content
    return content


def collection_path(obj: Any, namespace: str) -> str:
    group = f"/{'api' if obj['apiVersion'] == 'v1' else 'apis'}/{obj['apiVersion']}"
    return f"{group}{'' if obj['kind'] == 'Node' else f'/namespaces/{namespace}'}/{obj['kind'].lower()}s"


def collect(connection: http.client.HTTPSConnection, namespace: str, script: str) -> dict[str, Any]:
    """Return the objects of a scenario, and delete those that would affect the next one."""
    objects = {}
    for scope, groups in ((f"/namespaces/{namespace}", NAMESPACED), ("", CLUSTER_SCOPED)):
        for group, plural in ((group, plural) for group, plurals in groups.items() for plural in plurals.split()):
            if plural in CREATED_ONLY_BY and not re.search(CREATED_ONLY_BY[plural], script):
                continue
            query = f"?fieldSelector=metadata.name={namespace}-x" if not scope and plural != "nodes" else ""
            for obj in request(connection, "GET", f"/{group}{scope}/{plural}{query}")["items"]:
                name = obj["metadata"]["name"]
                if name != "kube-root-ca.crt" and (scope or name.startswith(namespace)):
                    objects[f"{plural}/{name}"] = normalize(obj)
                if plural in ("nodes", "priorityclasses") or obj.get("spec", {}).get("type") == "NodePort":
                    request(connection, "DELETE", f"/{group}{scope}/{plural}/{name}")
    return objects


def normalize(obj: dict[str, Any]) -> dict[str, Any]:
    """Remove the times of field managers, and parse the last applied manifest."""
    obj["metadata"]["managedFields"] = {
        " ".join(entry.get(name, "") for name in ("manager", "operation", "apiVersion", "subresource")): entry[
            "fieldsV1"
        ]
        for entry in obj["metadata"].get("managedFields", ())
    }
    annotations = obj["metadata"].get("annotations", {})
    if LAST_APPLIED in annotations:
        annotations[LAST_APPLIED] = json.loads(annotations[LAST_APPLIED])
        annotations[LAST_APPLIED]["metadata"].setdefault("annotations", {})
    return obj


@pytest.fixture(scope="module")
def kubectl_path(kubectl_path: str) -> str:
    """The environment's own kubectl, because an older one on the PATH lacks some of the flags."""
    return os.environ.get("KUBECTL") or shutil.which("kubectl", path=Path(sys.executable).parent) or kubectl_path


@pytest.fixture(scope="module")
def certificate(workdir: Path) -> Path:
    """The fast path needs TLS. One self-signed certificate serves as CA, server and administrator."""
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.datetime.now(datetime.UTC)
    name = x509.Name.from_rfc4514_string("CN=admin,O=system:masters")
    day = datetime.timedelta(days=1)
    signed = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    path = workdir / "admin.pem"
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(signed.public_bytes(pem) + private)
    return path


@pytest.fixture(scope="module")
def cluster(addresses: tuple[str, str], certificate: Path, workdir: Path, kubectl_path: str) -> Iterator[Cluster]:
    url, grpc = addresses
    for name, server in (("config", grpc), ("http-config", url)):
        (workdir / name).write_text(json.dumps(render_config(server, certificate, certificate, certificate)))
    command = [sys.executable, str(HERE / "ctl_worker.py")]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=FILES, env=environment(workdir)
    ) as worker:
        cluster = Cluster(url, certificate, workdir, kubectl_path, worker)
        with closing(cluster.connect()) as connection:
            request(
                connection, "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", *yaml_documents(WIDGETS)
            )
        yield cluster
        worker.kill()


def expand(line: str) -> list[str]:
    """All combinations of the alternatives in a line."""
    parts = re.split(r"\{([^{}]*\|[^{}]*)\}", line)
    choices = [part.split("|") if index % 2 else [part] for index, part in enumerate(parts)]
    return ["".join(chosen) for chosen in itertools.product(*choices)]


LINES = [line for line in (HERE / "commands.txt").read_text().splitlines() if line and not line.startswith("#")]
SCENARIOS = [scenario for line in LINES for scenario in expand(line)]


@pytest.mark.parametrize(
    "scenario",
    [
        pytest.param(line.removeprefix("* "), marks=() if SEEDS or line[0] == "*" else pytest.mark.long)
        for line in SCENARIOS
    ],
)
def test_commands(cluster: Cluster, scenario: str) -> None:
    commands, _, reason = scenario.partition(" ! ")
    cluster.compare(commands.split(" ; "), reason)


SELECTIONS = ("cm a", "-f maps.yaml", "-l tier=front", "--field-selector=metadata.name=b", "--all", "-A")
PAIRS = [
    f"{verb} {'' if first.startswith(('cm', '-f')) else 'cm '}{first} {second}{change}"
    for verb, change in (("delete", ""), ("label", " x=y"), ("annotate", " x=y"))
    for first, second in itertools.combinations(SELECTIONS, 2)
    if second != "-A" or first.startswith(("cm", "-f"))  # the others would change the objects of other scenarios
]


@pytest.mark.parametrize("command", PAIRS if SEEDS else ["delete cm -l tier=front --all", "delete cm a -A"])
def test_pairs_of_selection_flags(cluster: Cluster, command: str) -> None:
    is_refused = "-f maps.yaml --field-selector" in command
    cluster.compare([command], "kubectl ignores a field selector with files" if is_refused else "")


def generate_manifests(rng: random.Random) -> list[dict[str, Any]]:
    """Objects with merged, atomic and scalar lists, unions, empty values and nulls."""

    def some(*items: Any) -> list[Any]:
        return rng.sample(items, rng.randint(0, len(items)))

    def optional(**fields: Any) -> dict[str, Any]:
        return dict(some(*fields.items()))

    def labels() -> dict[str, str]:
        return {key: rng.choice(["1", "2", ""]) for key in some("x", "y", "z")}

    def container(name: str) -> dict[str, Any]:
        return {"name": name, "image": rng.choice("ij")} | optional(
            env=[{"name": key} | optional(value=rng.choice("12")) for key in some("A", "B", "C")],
            ports=[{"containerPort": port} for port in some(80, 81)],
            args=some("-a", "-b"),
            resources=optional(limits=optional(cpu=rng.choice([0.5, 1, "2"]), memory="1Gi")),
            securityContext=rng.choice([None, {}, {"runAsUser": 0}, {"privileged": False}]),
        )

    def obj(version: str, kind: str, **fields: Any) -> dict[str, Any]:
        metadata = optional(labels=labels(), annotations=labels(), finalizers=some("example.com/a", "example.com/b"))
        return {"apiVersion": version, "kind": kind, "metadata": {"name": "web", **metadata}, **fields}

    sources = [{"emptyDir": {}}, {"configMap": {"name": "a"}}, {"secret": {"secretName": "s"}}]
    pod = {"containers": [container(name) for name in some("c", "d", "e") or ["c"]]} | optional(
        volumes=[{"name": name} | rng.choice(sources) for name in some("v", "w")],
        tolerations=[{"key": key, "operator": "Exists"} for key in some("t", "u")],
        nodeSelector=labels(),
    )
    strategy = rng.choice([{"type": "Recreate"}, {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}, {}])
    template = {"metadata": {"labels": {"app": "web"}}, "spec": pod}
    deployment = {"selector": {"matchLabels": {"app": "web"}}, "template": template}
    peers = some({"namespaceSelector": {}}, {"podSelector": {}, "namespaceSelector": {"matchLabels": labels()}})
    ports = [{"name": f"p{port}", "port": port} | optional(targetPort=8080) for port in some(80, 81, 82) or [80]]
    widget = optional(items=some({"name": "a"}, {"name": "b"}, {}), map=labels(), on=rng.choice([1, True, None]))
    return [
        obj("apps/v1", "Deployment", spec=deployment | optional(replicas=rng.randint(0, 2), strategy=strategy)),
        obj("v1", "Service", spec={"ports": ports} | optional(selector=labels())),
        obj("v1", "Secret", **optional(stringData=labels(), data=optional(k="dg=="))),
        obj("networking.k8s.io/v1", "NetworkPolicy", spec={"podSelector": {}} | optional(ingress=[{"from": peers}])),
        obj("policy/v1", "PodDisruptionBudget", spec=optional(selector=optional(matchLabels=labels()))),
        obj("example.com/v1", "Widget", spec=widget),
    ]


OTHER_WRITERS = (
    "label deploy/web widget/web other=1 --overwrite",
    "set env deploy/web OTHER=1",
    "scale deploy/web --replicas=7",
    "patch deploy/web -p 'spec: {template: {spec: {containers: [{name: sidecar, image: s}]}}}'",
    "patch svc/web -p 'metadata: {finalizers: [example.com/other]}'",
    "patch pdb/web -p 'spec: {selector: {matchLabels: {other: x}}}'",
)


@pytest.mark.parametrize("seed", range(SEEDS or 1))
def test_sequences_of_generated_manifests(cluster: Cluster, seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    commands = []
    for step in range(3):
        *built_in, custom = map(json.dumps, generate_manifests(rng))
        (tmp_path / f"{step}.json").write_text("\n".join(built_in))
        (tmp_path / f"{step}-custom.json").write_text(custom)
        commands += [
            f"apply -f {tmp_path}/{step}.json",
            f"apply -f {tmp_path}/{step}-custom.json",
            rng.choice(OTHER_WRITERS),
        ]
    fast_before = cluster.fast_commands
    cluster.compare(commands[:-1])
    assert cluster.fast_commands >= fast_before + 3, "the built-in kinds take the fast path"


MUTATING = (
    "apply create delete replace patch edit label annotate scale autoscale expose run set taint cordon uncordon drain"
)
NOT_COMPARED = {
    "apply edit-last-applied": "needs a person",
    "apply view-last-applied": "only reads",
    "annotate --kustomize": "kubectl 1.37 refuses it",
    "create token": "stores nothing",
    "create secret tls": "needs a key pair",
    "run --stdin": "needs a container",
    "run --tty": "needs a container",
    "run --attach": "needs a container",
    "run --replicas": "only ctl has it",
    "run --generator": "only ctl has it",
    "scale --field-selector": "only ctl has it",
    "set --field-selector": "only ctl has it",
}


def command_flags(command: Any, path: str) -> Iterator[tuple[str, list[str]]]:
    """The path of each command with the names of each of its flags."""
    if isinstance(command, Group):
        for name in command.commands:
            yield from command_flags(command.find(name), f"{path} {name}")
    for parameter in command.parameters:
        if parameter.kind == "option" and parameter.name not in ("template", "owners"):  # they only format the output
            yield path, [name.partition("/")[0] for name in parameter.names if name.startswith("-")]


def test_every_flag_of_a_mutating_command_has_a_scenario() -> None:
    """Subcommands share the code of a flag, so one of them is enough."""
    commands = [command.split() for line in (*SCENARIOS, *PAIRS) for command in line.removeprefix("* ").split(" ; ")]
    used = {(words[0], word.partition("=")[0]) for words in commands for word in words}
    missing = [
        f"{path} {names[-1]}"
        for verb in MUTATING.split()
        for path, names in command_flags(ROOT.find(verb), verb)
        if not {path, f"{path} {names[-1]}", f"{verb} {names[-1]}"} & NOT_COMPARED.keys()
        and not any((verb, name) in used for name in names)
    ]
    assert not missing
