"""Commands print the same output whether they run in the apiserver or in ctl."""

import asyncio
import json
import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from knarr.control.client import Client
from knarr.ctl.client.config import render_config
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apps_v1_pb2 import Deployment

pytestmark = pytest.mark.slow

RUN = """
import io, json, sys
from contextlib import redirect_stderr, redirect_stdout
from knarr.ctl.lib.errors import report
from knarr.ctl.main import run
told = []
for line in json.loads(sys.argv[2]):
    code = 0
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        try:
            run([sys.argv[1], *line])
        except BaseException as failure:
            code = report(failure)
    told.append((out.getvalue(), err.getvalue(), code, "google.protobuf" in sys.modules))
print(json.dumps(told))
"""
MODULES = """
import sys
before = set(sys.modules)
from knarr.ctl.main import run
for line in sys.argv[2:]:
    run([sys.argv[1], *line.split()])
print(*{*sys.modules} - before)
"""
PRIORITY_CLASS = """
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high, namespace: nowhere}
value: 1
"""
"""Published manifests set a namespace like this, although the kind is cluster-scoped."""
CLIENT_SIDE_FLAG = "--request-timeout=30s"
"""A flag that makes ctl run the command on the client side."""

SERVER_SIDE_COMMANDS = """
    get pods
    get pods -A -o wide
    get po,pods,svc --show-labels
    get pods -L app,nope --no-headers
    get pods -l app=web --show-kind
    get pods --field-selector=metadata.name=b
    get pod a b
    get pod/a svc/kubernetes
    get all -A
    get namespaces -A
    get secrets
    get configmaps -n nowhere
    get pod a -o yaml
    get pods -o yaml
    get pods -o yaml -n nowhere
    get pod/a svc/kubernetes pod/b -o json
    get pods,deploy -o name
    get pods -n nowhere -o name
    get pod a -o jsonpath={.metadata.labels}
    get pods -o jsonpath={.items[*].metadata.name}
    get deploy -o custom-columns=A:.metadata.name,B:.spec.template.metadata.labels --no-headers
    get pod b -o go-template={{.metadata.name}}
    describe pod a
    describe pods
    describe deploy/web pod/a
    describe ns default
    describe networkpolicies
    describe pods -n nowhere
"""
CLIENT_SIDE_COMMANDS = """
    describe deploy/web svc/kubernetes
    get pods --sort-by=.metadata.name
    get pod nope
    get pod/a pod/nope -o yaml
    get nope
    get pods -l =
    get pod a -A
    get pods/a/b
    get pods -o nope
    get pod a -o jsonpath={
    describe pod b --show-events=false
    describe pod nope
"""

MANIFEST = """
apiVersion: v1
kind: ConfigMap
metadata: {name: one}
data: {a: DATA}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: two}
spec:
  selector: {matchLabels: {app: two}}
  template:
    metadata: {labels: {app: two}}
    spec: {containers: [{name: c, image: i}], securityContext: {seLinuxChangePolicy: Recursive}}
"""
BAD = """
apiVersion: v1
kind: ConfigMap
metadata: {name: Bad}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: good}
"""


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


def pod(name: str, **labels: str) -> core.Pod:
    spec = {"containers": [{"name": "c", "image": "i"}]}
    return core.Pod(metadata={"name": name, "namespace": "default", "labels": labels}, spec=spec)


async def run(state: Path, lines: list[str], *flags: str) -> list[tuple[str, str, int, bool]]:
    """For each command line: stdout without ages, stderr, the exit code, and whether protobuf was loaded."""
    argv = json.dumps([[*flags, *line.split()] for line in lines])
    environment = {name: value for name, value in os.environ.items() if name != "KUBECONFIG"}
    environment["TZ"] = "Asia/Kolkata"  # differs from the server's time zone
    command = [sys.executable, "-c", RUN, f"--state-dir={state}", argv]
    process = await asyncio.create_subprocess_exec(*command, stdout=-1, env=environment)
    out, _ = await process.communicate()
    return [(re.sub(r" *\b\d+[smh]\b *", " ", output), *rest) for output, *rest in json.loads(out)]


@pytest.fixture
async def state(store: Any, make_server: Any, authority: Any, tmp_path: Path) -> Any:
    """The state directory of a cluster with some objects."""
    server = make_server(store.url, authority.issue("kube-apiserver"))
    await server.start()
    admin = authority.issue("admin", "system:masters")
    config = render_config(server.address, admin.ca, admin.cert, admin.key)
    (tmp_path / "config").write_text(json.dumps(config))
    async with Client(server.address, admin) as client:
        await client.create(pod("a", app="web", b="x-1"))
        await client.create(pod("b"))
        deployment: Any = {"metadata": {"name": "web", "namespace": "default"}}
        template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
        deployment["spec"] = {"selector": {"matchLabels": {"app": "web"}}, "template": template}
        await client.create(Deployment(**deployment))
        for name in ("quick", "general"):
            await client.create(core.Namespace(metadata={"name": name}))
        yield tmp_path
    await server.stop()


async def test_server_side_and_client_side_reads_print_the_same(state: Path) -> None:
    by_server, by_ctl = (commands.strip().splitlines() for commands in (SERVER_SIDE_COMMANDS, CLIENT_SIDE_COMMANDS))
    results = await run(state, [*by_server, *by_ctl])
    expected = await run(state, [*by_server, *by_ctl], CLIENT_SIDE_FLAG)
    for line, one, other in zip([*by_server, *by_ctl], results, expected, strict=True):
        assert one[:3] == other[:3], line
    loaded = [line for line, result in zip(by_server, results, strict=False) if result[3]]
    assert not loaded, "these commands have loaded protobuf"


async def test_server_side_and_client_side_writes_print_the_same(state: Path) -> None:
    for name, text in (
        ("high", PRIORITY_CLASS),
        ("1", MANIFEST),
        ("2", MANIFEST.replace("DATA", "new")),
        ("bad", BAD),
        ("wrong", "a: ["),
    ):
        (state / name).write_text(text)
    lines = [
        *(f"apply -f {state}/{name}" for name in ("1", "1", "2")),
        "delete configmap one -o name",
        f"delete -f {state}/2 --ignore-not-found",
        f"apply -f {state}/2",
        "delete deploy,configmaps --all --now",
        *(f"{verb} -f {state}/high" for verb in ("apply", "apply", "delete")),
        "delete configmaps -l a=b",
    ]
    last = [
        f"apply -f {state}/bad",
        "delete configmap/nope configmap/good",
        f"apply -f {state}/wrong",
        "delete configmap",
        "delete node nope",
    ]
    server_side = await run(state, [*lines, *last], "-n=quick")
    client_side = await run(state, [*lines, *last], "-n=general", CLIENT_SIDE_FLAG)
    for line, one, other in zip([*lines, *last], server_side, client_side, strict=True):
        assert one[:3] == other[:3], line
    assert server_side[0][0] == "configmap/one created\ndeployment.apps/two created\n"
    assert server_side[0][1].startswith(
        "Warning: spec.template.spec.securityContext.seLinuxChangePolicy: not supported"
    )
    assert not any(result[3] for result in server_side[: len(lines) + 2]), "protobuf was loaded"


async def test_fast_path_commands_import_only_these_modules(state: Path) -> None:
    """Any other module takes longer to import than such a command takes to run."""
    (state / "1").write_text(MANIFEST)
    lines = ("get pods", "get pod a -o yaml", "describe pod a", f"apply -f {state}/1", "delete configmap one")
    command = [sys.executable, "-c", MODULES, f"--state-dir={state}", *lines]
    environment = {name: value for name, value in os.environ.items() if name != "KUBECONFIG"}
    process = await asyncio.create_subprocess_exec(*command, stdout=-1, env=environment)
    out, _ = await process.communicate()
    loaded = out.decode().splitlines()[-1].split()
    assert {name for name in loaded if name.partition(".")[0] != "knarr"} == {
        *("_json", "_socket", "_ssl", "_struct", "_types", "gc", "struct", "types")
    }
    others = [name for name in loaded if not name.startswith("knarr.ctl.kubectl.fastpath")]
    assert not [name for name in others if name.startswith(("knarr.ctl.kubectl.", "knarr.protos.k8s"))]


async def test_server_side_and_client_side_watches_print_the_same(
    state: Path, store: Any, make_server: Any, authority: Any
) -> None:
    address = json.loads((state / "config").read_text())["clusters"][0]["cluster"]["server"]
    program = "import sys; from knarr.ctl.main import main; main()"
    command = [sys.executable, "-c", program, f"--state-dir={state}"]
    environment = {name: value for name, value in os.environ.items() if name != "KUBECONFIG"}
    watchers = [
        await asyncio.create_subprocess_exec(
            *command, *flags, "get", "pods", "-w", "-L", "app", stdout=-1, env=environment
        )
        for flags in ([], [CLIENT_SIDE_FLAG])
    ]
    outputs = [process.stdout for process in watchers]
    assert outputs[0] is not None and outputs[1] is not None
    initial = [[await output.readline() for _ in range(3)] for output in outputs if output]
    async with Client(address, authority.issue("admin", "system:masters")) as client:
        await client.create(pod("a-long-name-that-moves-columns", app="new"))
        await client.delete(core.Pod, "a", namespace="default", grace_period_seconds=0)
        updates = [[await output.readline() for _ in range(2)] for output in outputs if output]
    for process in watchers:
        process.terminate()
        await process.wait()
    joined = [b"".join([*first, *last]) for first, last in zip(initial, updates, strict=True)]
    lines = [re.sub(rb" *\d+s *", b" ", text).splitlines() for text in joined]
    assert lines[0] == lines[1]
    assert lines[0][0].split()[0] == b"NAME" and lines[0][4].startswith(b"a ")


OVERRIDDEN = {
    "get pods -o json -L app": "Warning: --label-columns has no effect without a table",
    "get pod nope --watch --sort-by=.metadata.name": "Warning: --sort-by has no effect with --watch",
    "get pod a --watch --field-selector=a=b": "name cannot be provided when a selector is specified",
    "get deploy/web --subresource=scale --watch": "Warning: --watch has no effect with --subresource=scale",
    "get --raw=/healthz -l app=web": "Warning: --selector has no effect with --raw",
    "get pods -o json --template={{.kind}}": "Warning: --template has no effect with --output json",
    "logs a c -c c": "only one of -c or an inline",
    "logs a -c c --all-containers": "--all-containers cannot be used with a container name",
    "logs -l no=pod --max-log-requests=1": "Warning: --max-log-requests has no effect without --follow",
    "events --types=Error": "valid --types are Normal or Warning",
    "top pod a -l app=web": "--selector cannot be used with a name",
    "top node a -l app=web": "--selector cannot be used with a name",
    "auth can-i --list -q": "--quiet cannot be used with --list",
    "auth can-i get /healthz --subresource=log": "--subresource cannot be used with a non-resource URL",
    "history pod/a -A": "Warning: --all-namespaces has no effect with a name",
    "metrics --grafana --prometheus": "--prometheus cannot be used with --grafana",
}


async def test_an_overridden_flag_causes_an_error_or_a_warning(state: Path) -> None:
    for (line, expected), result in zip(OVERRIDDEN.items(), await run(state, [*OVERRIDDEN]), strict=True):
        assert expected in result[1], line


async def test_events_are_watched_in_any_format(state: Path) -> None:
    async def record(name: str) -> None:
        event = {"apiVersion": "v1", "kind": "Event", "metadata": {"name": name}, "involvedObject": subject}
        (state / name).write_text(json.dumps(event))
        assert (await run(state, [f"create -f {state / name}"]))[0][2] == 0

    subject = {"kind": "Pod", "name": "watched", "namespace": "default"}
    await record("first")
    argv = ["-m", "knarr.ctl", f"--state-dir={state}", "events", "--for=pod/watched", "--watch", "-o=name"]
    process = await asyncio.create_subprocess_exec(sys.executable, *argv, stdout=-1)
    try:
        assert process.stdout and await process.stdout.readline() == b"event/first\n"
        await record("second")
        assert await process.stdout.readline() == b"event/second\n"
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
