"""The web UI's messages and URLs, run under Node.js. Their modules use neither the DOM nor the network."""

import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.pods.waiting import STARTING, start_failure
from knarr.control.apiserver.ui import rules, server
from knarr.ctl.dev.display.web_status import to_document
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.watch.builder import Build
from knarr.protos.k8s import core_v1_pb2 as core
from tests.support import crash_loops

NODE = shutil.which("node")
pytestmark = pytest.mark.needs("node")

NOW = 1_800_000_000
SCRIPT = """
import { readFileSync } from "node:fs";
Date.now = () => 1_800_000_000_000;
const module = await import(process.argv[1]);
const results = JSON.parse(readFileSync(0)).map(([name, ...args]) => module[name](...args));
process.stdout.write(JSON.stringify(results));
"""


@contextmanager
def served_files() -> Iterator[Path]:
    """A directory with the files that the server serves, including the generated one."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(server.FILES, directory, dirs_exist_ok=True)
        Path(directory, rules.NAME).write_text(rules.render_module())
        yield Path(directory)


def call_js(*calls: list[Any], module: str = "status.js") -> list[Any]:
    """Call functions of the module and return their results. Each call is a function name and its arguments."""
    assert NODE is not None
    argv = [NODE, "--no-warnings", "--experimental-default-type=module", "--input-type=module", "-e", SCRIPT]
    with served_files() as files:
        argv.append(str(files / module))
        result = subprocess.run(argv, input=json.dumps(calls), capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    results: list[Any] = json.loads(result.stdout)
    return results


def test_a_card_shows_the_findings_of_ctl_why_or_else_quotes_the_status() -> None:
    waiting = {"reason": "CreateContainerConfigError", "message": "container has runAsNonRoot"}
    pod = {
        "metadata": {},
        "spec": {"nodeName": "a"},
        "status": {"containerStatuses": [{"state": {"waiting": waiting}}]},
    }
    [state] = call_js(["stateOf", pod])
    why = {"summary": "Pod a exited. Last log line: oh", "lastLine": "oh", "reasons": [{"text": "Node a is full."}]}
    calls = (["findingsOf", state], ["findingsOf", state, why], ["findingsOf", {"health": "pending"}, why])
    quoted, failing, pending = call_js(*calls, module="cards.js")
    assert quoted["summary"] == "The pod's status is CreateContainerConfigError."
    assert quoted["detail"] == waiting["message"]
    assert failing == {"summary": "Pod a exited.", "detail": "", "lastLine": "oh", "reasons": []}
    assert pending["reasons"] == ["Node a is full."]


def test_the_web_ui_reports_the_same_start_failures_as_the_server() -> None:
    def waiting(state: dict[str, str]) -> list[Any]:
        status = {"containerStatuses": [{"state": {"waiting": state}}]}
        return ["stateOf", {"metadata": {}, "spec": {"nodeName": "a"}, "status": status}]

    reasons = (*STARTING, "ErrImagePull", "constructor")
    cases = [{"reason": reason, "message": message} for reason in reasons for message in ("", "no such secret")]
    reported = [state.get("reason", "") for state in call_js(*map(waiting, cases))]
    assert reported == [start_failure(core.ContainerStateWaiting(**case)) for case in cases]


def test_a_pod_that_does_not_get_its_containers_becomes_pending() -> None:
    def creating(start: str) -> list[Any]:
        status = {"startTime": start, "containerStatuses": [{"state": {"waiting": {"reason": "ContainerCreating"}}}]}
        return ["stateOf", {"metadata": {}, "spec": {"nodeName": "a"}, "status": status}]

    states = call_js(creating("2027-01-15T07:59:50Z"), creating("2027-01-15T07:58:00Z"))
    assert [state["health"] for state in states] == ["starting", "pending"]


def test_the_web_ui_marks_the_same_containers_as_failing_as_ctl_ui() -> None:
    pods = [case.pod for case in crash_loops.CASES.values()]
    healths = [state["health"] for state in call_js(*(["stateOf", pod] for pod in pods))]
    failing = [name for name, health in zip(crash_loops.CASES, healths, strict=True) if health == "failing"]
    assert failing == [name for name, case in crash_loops.CASES.items() if case.is_failing]


def test_links_lead_to_addresses_that_the_browser_reaches() -> None:
    root = {"forwardedPorts": None, "hostnames": {"shop.test": ["10.98.0.1"]}}
    ports = [("10.98.0.1:80", "127.0.0.1:20080"), ("10.98.0.1:80", "127.98.0.1:20080"), ("0.0.0.0:30080",) * 2]
    rootless = {**root, "forwardedPorts": [{"cluster": cluster, "host": host} for cluster, host in ports]}
    web = {"scheme": "http", "address": "10.98.0.1", "port": 80, "nodePort": 30080}
    cases = [
        (web, "http://10.98.0.1", "http://127.98.0.1:20080"),
        ({**web, "address": ""}, "http://127.0.0.1:30080", "http://127.0.0.1:30080"),
        ({**web, "address": "10.96.0.7", "nodePort": 0}, "http://10.96.0.7", None),
        ({**web, "hostname": "a.localhost", "path": "/b"}, "http://a.localhost:30080/b", "http://a.localhost:20080/b"),
        ({**web, "hostname": "shop.test"}, "http://shop.test", None),
        ({**web, "hostname": "constructor"}, None, None),
        ({**web, "hostname": "other.test/.localhost"}, None, None),
        ({**web, "path": "@other.test"}, "http://10.98.0.1/@other.test", "http://127.98.0.1:20080/@other.test"),
    ]
    urls = call_js(*(["urlOf", case[0], network] for case in cases for network in (root, rootless)), module="urls.js")
    assert urls == [url for _, *expected in cases for url in expected]
    calls = (["urlOf", web, {**network, "nodePorts": [30080]}] for network in (root, rootless))
    assert call_js(*calls, module="urls.js") == ["http://127.0.0.1:30080"] * 2


def test_a_route_has_a_link_if_a_plain_request_matches_it() -> None:
    def named(name: str) -> dict[str, Any]:
        return {"metadata": {"name": name, "namespace": "default"}}

    def route(match: dict[str, Any], accepted: str = "True") -> dict[str, Any]:
        rules = [{"matches": [match], "backendRefs": [{"name": "web"}]}]
        parent = {"parentRef": {"name": "main"}, "conditions": [{"type": "Accepted", "status": accepted}]}
        return {
            **named("r"),
            "spec": {"parentRefs": [{"name": "main"}], "rules": rules},
            "status": {"parents": [parent]},
        }

    listeners = [{"name": "tls", "protocol": "HTTPS", "port": 443}, {"name": "http", "protocol": "HTTP", "port": 8000}]
    gateway = {**named("main"), "spec": {"listeners": listeners}, "status": {"addresses": [{"value": "10.98.0.1"}]}}
    objects = {"nodes": [], "pods": [], "slices": [], "ingresses": [], "gateways": [gateway]}
    objects["services"] = [{**named("web"), "spec": {}}]
    objects["httproutes"] = [route({"path": {"value": "/a"}}), route({"method": "POST"}), route({}, accepted="False")]
    [model] = call_js(["buildModel", objects, "", {"forwardedPorts": None, "hostnames": {}}], module="model.js")
    assert [entry["urls"] for entry in model["services"][0]["routes"]] == [["http://10.98.0.1:8000/a"], [], []]


def test_every_module_finds_its_imports() -> None:
    """Only linking happens before the first use of the DOM, which Node.js lacks."""
    assert NODE is not None
    argv = [NODE, "--no-warnings", "--experimental-default-type=module"]
    with served_files() as files:
        result = subprocess.run([*argv, files / "main.js"], capture_output=True, text=True, timeout=60)
    assert "ReferenceError: document is not defined" in result.stderr, result.stderr


YAML_TAB = """
const element = () => new Proxy(function () {}, {
  get: (_, key) => (key === Symbol.toPrimitive ? () => "" : element()), set: () => true, apply: element,
});
const [, module, plural] = process.argv;
Object.assign(globalThis, { document: element(), addEventListener() {}, location: { hash: `#/${plural}/ns/a/yaml` } });
const requested = [];
globalThis.fetch = (path, { headers }) => new Promise(() => requested.push(headers.Accept));
const { discovered } = await import(new URL("kinds.js", module));
const { Details } = await import(module);
discovered.set(plural, { apiVersion: "v1", plural, kind: plural });
const lists = { [plural]: { items: [{ metadata: { name: "a", namespace: "ns", resourceVersion: "1" } }] } };
new Details(element(), { lists }).route();
process.stdout.write(String(requested.includes("application/yaml")), () => process.exit());
"""


@pytest.mark.parametrize(("plural", "is_shown"), [("configmaps", True), ("secrets", False)])
def test_the_yaml_of_a_secret_is_not_shown(plural: str, is_shown: bool) -> None:
    assert NODE is not None
    argv = [NODE, "--no-warnings", "--experimental-default-type=module", "--input-type=module", "-e", YAML_TAB]
    with served_files() as files:
        module = (files / "details.js").as_uri()
        result = subprocess.run([*argv, module, plural], capture_output=True, text=True, timeout=60)
    assert result.stdout == json.dumps(is_shown), result.stderr


def test_kinds_are_grouped_by_topic_and_none_is_lost() -> None:
    groups = {"Pod": "", "Role": "rbac.authorization.k8s.io", "HTTPRoute": "gateway.networking.k8s.io"}
    groups |= {"Service": "serving.knative.dev", "Job": "batch", "FlowSchema": "flowcontrol.apiserver.k8s.io"}
    kinds = [[kind.lower(), {"group": group, "kind": kind}] for kind, group in groups.items()]
    [menu] = call_js(["groupKinds", kinds], module="tables.js")
    assert [(heading, [label for _, label in items]) for heading, items in menu] == [
        ("Workloads", ["Pod", "Job"]),
        ("Gateway", ["HTTPRoute"]),
        ("Security", ["Role"]),
        ("serving.knative.dev", ["Service"]),
        ("Other", ["FlowSchema"]),
    ]


def test_unhealthy_rows_are_recognized_by_their_columns() -> None:
    rows = [
        ({"Ready": "2/2"}, ""),
        ({"Ready": "0/0"}, ""),
        ({"Ready": "1/2"}, "pending"),
        ({"Ready": "0/2"}, "failing"),
        ({"Ready": "0/1", "Status": "Completed"}, ""),
        ({"Desired": "2", "Ready": "0"}, "failing"),
        ({"Status": "NotReady"}, "failing"),
        ({"Status": "Pending"}, "pending"),
        ({"Ready": "False"}, "failing"),
        ({"Ready": "True"}, ""),
        ({"Data": "3"}, ""),
    ]
    results = call_js(*(["rowHealth", [*row], [*row.values()]] for row, _ in rows), module="tables.js")
    assert results == [health for _, health in rows]


def test_a_chart_is_scaled_to_its_data_and_to_marks_near_it() -> None:
    assert call_js(["scaleOf", [5, 10], [4000]], ["scaleOf", [5, 10], [15, 4000]], module="charts.js") == [12, 18]


def test_the_status_of_a_project_is_not_trusted() -> None:
    service = {"name": {}, "state": "constructor", "builtAt": "x", "pods": ["a/web-1", "../../x", 7]}
    service |= {"containers": [{"id": "../json"}, None], "workload": 1, "buildLog": [], "buildErrorLine": "x"}
    service["urls"] = ["javascript:alert(1)", "http://127.0.0.1:8080", "127.0.0.1:5432", None]
    statuses = [json.dumps({"version": 1, "services": [service, None, 3]}), "{", "null", '{"version": 2}']
    calls = (["readProject", {"metadata": {}, "data": {"status": status}}] for status in statuses)
    project, *others = call_js(*calls, module="devstatus.js")
    assert others == [None] * 3
    assert project["services"][0] == {
        "name": "",
        "state": "constructor",
        "health": "pending",
        "builtAt": 0,
        "buildSeconds": 0,
        "error": "",
        "links": ["http://127.0.0.1:8080"],
        "url": "http://127.0.0.1:8080",
        "workload": None,
        "containers": [],
        "canRebuild": False,
        "buildFailed": False,
        "buildLog": "",
        "buildErrorLine": -1,
        "pods": [{"namespace": "a", "name": "web-1"}],
    }


def test_the_headline_reports_what_ctl_dev_has_written() -> None:
    build = Build(error="no compiler", log="Step 1\nerror: no compiler\n")
    services = [ServiceStatus("api", "building"), ServiceStatus("db", "starting", error="waiting for api")]
    status = to_document({"name": "shop"}, "", [*services, ServiceStatus("web", "failed", build=build, has_build=True)])
    projects = call_js(["readProject", {"metadata": {}, "data": {"status": status}}], module="devstatus.js")
    [phrases] = call_js(["projectHeadline", projects], module="devstatus.js")
    assert [phrase["text"] for phrase in phrases] == ["The build of web failed.", "Building api …"]
    assert phrases[0]["service"]["buildErrorLine"] == 1 and phrases[0]["service"]["canRebuild"]


def test_a_replaced_pod_and_a_completed_task_are_not_failing() -> None:
    def exited(phase: str, code: int, **metadata: Any) -> list[Any]:
        spec = {"nodeName": "a", "restartPolicy": "Always", "containers": [{"name": "main"}]}
        status = {"phase": phase, "containerStatuses": [{"name": "main", "state": {"terminated": {"exitCode": code}}}]}
        return ["stateOf", {"metadata": metadata, "spec": spec, "status": status}]

    kept = {"annotations": {"knarr.dev/keep-completed": "true"}}
    replaced = exited("Failed", 137, deletionTimestamp="2027-01-15T08:00:00Z")
    states = call_js(replaced, exited("Failed", 137), exited("Running", 0, **kept), exited("Running", 1, **kept))
    assert [state["health"] for state in states] == ["terminating", "failing", "completed", "failing"]
