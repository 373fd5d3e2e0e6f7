"""What an operator's test suite does, on the programs of ``ctl envtest`` and on etcd and kube-apiserver."""

import http.client
import json
import os
import random
import shutil
import ssl
import subprocess
import time
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml
from bench import kube, workloads
from bench.cluster import CTL
from bench.processes import folder, need
from bench.report import Row, Section, Skip
from support.envtest import ControlPlane
from support.waiting import until

NAME = "envtest"
SPECS = 200
CRD_VARIABLE = "KNARR_BENCH_CRDS"
"""Names a directory of CRDs that the suite also installs."""
PHASES = (
    "Time to start the store and the API server",
    "Time to install the CRDs and create the first custom object",
    f"Time to run the tests ({SPECS * 7:,} API requests, one at a time)",
    "Time to stop the store and the API server",
    "Total time for the suite",
)
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
SHIPS = "/apis/bench.invalid/v1/namespaces/default/ships"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
SHIP_CRD = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ships.bench.invalid}
spec:
  group: bench.invalid
  scope: Namespaced
  names: {plural: ships, kind: Ship}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          status: {type: object, properties: {phase: {type: string}}}
          spec:
            type: object
            x-kubernetes-validations: [{rule: self.crew > 0}]
            properties:
              crew: {type: integer, default: 6}
              port: {type: string, pattern: '^[A-Z][a-z]+$'}
              cargo:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items: {type: object, required: [name], properties: {name: {type: string}, tons: {type: integer}}}
"""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need(*kube.PROGRAMS[:2])
    crds = [yaml.safe_load(SHIP_CRD), *_other_crds()]
    facts = (
        f"A client starts the store and the API server with envtest's flags, and installs {len(crds)} CRDs "
        f"({len(json.dumps(crds)) / 1e3:,.0f} kB). It then runs {SPECS} tests, each with different objects. "
        "A test creates, updates and deletes a custom object that has defaults and a CEL rule. It also "
        "creates, gets and deletes a Deployment, and reads events from a watch. The time for the CRDs "
        "includes creating the first custom object, which Kubernetes delays. An unmeasured first round "
        "fills the page cache."
    )
    with folder() as path:
        variables = os.environ | {"XDG_CACHE_HOME": str(path / "cache")}
        ours = Path(subprocess.check_output([CTL, "envtest"], env=variables, text=True).removesuffix("\n"))
        for program in kube.PROGRAMS[:2]:
            (path / program).symlink_to(str(shutil.which(program)))
        samples = [(_suite(ours, crds), _suite(path, crds)) for _ in range(rounds + 1)][1:]
    rows = [
        Row(phase, "s", *([times[index] for times in side] for side in zip(*samples, strict=True)), kube.name(), False)
        for index, phase in enumerate(PHASES)
    ]
    return Section(NAME, "An envtest suite", rows, facts=facts)


def _other_crds() -> list[Any]:
    if not (directory := os.environ.get(CRD_VARIABLE)):
        return []
    documents = (
        item for path in sorted(Path(directory).glob("*.yaml")) for item in yaml.safe_load_all(path.read_text())
    )
    return [item for item in documents if item and item.get("kind") == "CustomResourceDefinition"]


def _suite(assets: Path, crds: list[Any]) -> list[float]:
    """The seconds of each of PHASES."""
    marks = [time.monotonic()]
    with ControlPlane(assets) as plane, closing(_connect(plane)) as client, closing(_connect(plane)) as watcher:
        until(lambda: plane.request("GET", "/api/v1/namespaces/default")[0] == 200, max_delay_s=0.02)
        marks.append(time.monotonic())
        _install(client, crds)
        marks.append(time.monotonic())
        watcher.request("GET", f"{SHIPS}?watch=true")
        with watcher.getresponse() as events:
            for number in range(SPECS):
                _test(client, number)
                while json.loads(events.readline())["type"] != "DELETED":
                    pass
        marks.append(time.monotonic())
    marks.append(time.monotonic())
    return [*(end - start for start, end in pairwise(marks)), marks[-1] - marks[0]]


def _connect(plane: ControlPlane) -> http.client.HTTPSConnection:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(plane.ca)
    context.load_cert_chain(*plane.admin)
    return http.client.HTTPSConnection("127.0.0.1", plane.port, context=context, timeout=30)


def _install(client: http.client.HTTPSConnection, crds: list[Any]) -> None:
    for crd in crds:
        _call(client, "POST", DEFINITIONS, crd)
    for spec in (crd["spec"] for crd in crds):
        version = next(version["name"] for version in spec["versions"] if version["served"])
        path = f"/apis/{spec['group']}/{version}/{spec['names']['plural']}"
        until(lambda path=path: _call(client, "GET", path), retry_on=Skip, max_delay_s=0.02)
    _call(client, "POST", SHIPS, _ship("first"))


def _test(client: http.client.HTTPSConnection, number: int) -> None:
    name = f"test-{number}"
    template = {
        "metadata": {"labels": {"ship": name}},
        "spec": workloads.pod(name, number * workloads.REPLICAS)["spec"],
    }
    spec = {"selector": {"matchLabels": {"ship": name}}, "template": template}
    deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}
    ship = _call(client, "POST", SHIPS, _ship(name))
    _call(client, "POST", DEPLOYMENTS, deployment)
    ship = _call(client, "PUT", f"{SHIPS}/{name}/status", ship | {"status": {"phase": "Sailing"}})
    _call(client, "PUT", f"{SHIPS}/{name}", ship | {"spec": ship["spec"] | {"crew": 8}})
    _call(client, "GET", f"{DEPLOYMENTS}/{name}")
    _call(client, "DELETE", f"{DEPLOYMENTS}/{name}")
    _call(client, "DELETE", f"{SHIPS}/{name}")


def _ship(name: str) -> dict[str, Any]:
    rng = random.Random(name)
    cargo = [{"name": f"crate-{key}", "tons": rng.randrange(99)} for key in rng.sample(range(999), rng.randint(1, 15))]
    spec = {"port": rng.choice(("Bergen", "Hedeby", "Birka")), "cargo": cargo}
    return {"apiVersion": "bench.invalid/v1", "kind": "Ship", "metadata": {"name": name}, "spec": spec}


def _call(client: http.client.HTTPSConnection, method: str, path: str, body: Any = None) -> Any:
    client.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
    response = client.getresponse()
    text = response.read()
    if response.status >= 300:
        raise Skip(f"{method} {path}: {response.status} {text[:200].decode(errors='replace')}")
    return json.loads(text)
