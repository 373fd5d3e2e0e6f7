"""The web UI's messages and URLs, run under Node.js. Their modules use neither the DOM nor the network."""

import json
import shlex
import shutil
import subprocess
from typing import Any

import pytest

from knarr.control.apiserver.ui import server
from knarr.control.insight.health.states import State
from knarr.ctl.dev.display.web_status import to_document
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.watch.builder import Build

NODE = shutil.which("node")
pytestmark = pytest.mark.needs("node")

SCRIPT = """
import { readFileSync } from "node:fs";
Date.now = () => 1_800_000_000_000;
const module = await import(process.argv[1]);
const results = JSON.parse(readFileSync(0)).map(([name, ...args]) => module[name](...args));
process.stdout.write(JSON.stringify(results));
"""


def call_js(*calls: list[Any], module: str) -> list[Any]:
    """Call functions of the module and return their results. Each call is a function name and its arguments."""
    assert NODE is not None
    argv = [NODE, "--no-warnings", "--input-type=module", "-e", SCRIPT]
    argv.append(str(server.FILES / module))
    result = subprocess.run(argv, input=json.dumps(calls), capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    results: list[Any] = json.loads(result.stdout)
    return results


def test_a_card_shows_the_findings_of_ctl_why_or_else_the_verdict() -> None:
    verdict = {"health": "failing", "reason": "ErrImagePull", "message": "not found"}
    why = {"summary": "It exited: oh", "errorLine": "oh", "lastLine": "^", "reasons": [{"text": "Node a is full."}]}
    calls = (["findingsOf", verdict], ["findingsOf", verdict, why], ["findingsOf", {"health": "pending"}, why])
    quoted, failing, pending = call_js(*calls, module="cards.js")
    assert (quoted["summary"], quoted["detail"]) == ("The pod is failing.", "ErrImagePull: not found")
    assert failing == {"summary": "It exited:", "logLine": "oh", "reasons": []}
    assert pending["reasons"] == ["Node a is full."]


def headline(pods: list[str], containers: list[str], nodes: tuple[bool, ...] = (True,)) -> str:
    model = {"nodes": [{"ready": ready} for ready in nodes], "pods": [{"state": {"health": state}} for state in pods]}
    judged = [{"verdict": {"health": state}} for state in containers]
    [sentences] = call_js(["headline", model, judged], module="headline.js")
    return " ".join(phrase["text"] for phrases in sentences for phrase in phrases)


def test_the_numbers_of_the_headline_add_up() -> None:
    assert headline([], []) == "1 node, and no pods yet."
    assert headline([], ["failing"]) == "1 container is failing."
    assert headline(["ready"] * 2, [], (True, False)) == "2 pods are ready. 1 of 2 nodes is not ready."
    assert headline(["completed", "failing", "ready", "ready"], []) == "4 pods: 2 ready, 1 failing, 1 completed."
    everything = headline(list(State), [])
    assert [state for state in State if f"1 {state}" not in everything] == []


def test_a_workload_is_sent_with_its_own_pods_only() -> None:
    def entry(name: str, owner: str) -> dict[str, Any]:
        labels = {"app": "web", "pod-template-hash": "abc"}
        metadata = {"name": name, "labels": labels, "ownerReferences": [{"name": owner, "uid": owner}]}
        return {"pod": {"metadata": metadata, "status": {}}}

    deployment = {"metadata": {"name": "web", "uid": "1"}, "spec": {"selector": {"matchLabels": {"app": "web"}}}}
    model = {"pods": [entry("own", "web-abc"), entry("other", "web-canary-abc")]}
    [subject] = call_js(["subjectOf", "deployments", deployment, model], module="subjects.js")
    assert [pod["object"]["metadata"]["name"] for pod in subject["pods"]] == ["own"]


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
    argv = [NODE, "--no-warnings"]
    result = subprocess.run([*argv, server.FILES / "main.js"], capture_output=True, text=True, timeout=60)
    assert "ReferenceError: document is not defined" in result.stderr, result.stderr


YAML_TAB = """
const element = () => new Proxy(function () {}, {
  get: (_, key) => (key === Symbol.toPrimitive ? () => "" : element()), set: () => true, apply: element,
});
const [, module, plural] = process.argv;
Object.assign(globalThis, { document: element(), addEventListener() {}, location: { hash: `#/${plural}/ns/a/yaml` } });
const requested = [];
const list = { metadata: {}, items: [{ metadata: { name: "a", namespace: "ns", resourceVersion: "1" } }] };
globalThis.fetch = (path, { headers }) => new Promise((resolve) => {
  if (path.includes(`/${plural}?`)) resolve(Response.json(list));
  else requested.push(headers.Accept);
});
globalThis.window = {};
const { discovered } = await import(new URL("kinds.js", module));
const { Details } = await import(module);
discovered.set(plural, { apiVersion: "v1", plural, kind: plural });
const details = new Details(element(), {});
details.route();
details.update = () => { // the list calls this once it has loaded
  Details.prototype.update.call(details);
  process.stdout.write(String(requested.includes("application/yaml")), () => process.exit());
};
"""


@pytest.mark.parametrize(("plural", "is_shown"), [("configmaps", True), ("secrets", False)])
def test_the_yaml_of_a_secret_is_not_shown(plural: str, is_shown: bool) -> None:
    assert NODE is not None
    argv = [NODE, "--no-warnings", "--input-type=module", "-e", YAML_TAB]
    module = (server.FILES / "details.js").as_uri()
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


def test_a_column_is_sorted_by_what_its_texts_mean() -> None:
    columns = [
        ["9s", "119s", "2m5s", "47m", "3h2m", "2d4h", "400d", "2y3d", "<unknown>"],
        ["80 s", "5 min", "3 h", "2 days", ""],
        ["900 bytes", "1.25 MiB", "1.5 MiB", "12 MiB", "1 GiB"],
        ["-1", "250m", "1", "500Mi", "1Gi", "<none>"],
        ["0", "2 (5m ago)", "10 (3s ago)"],
        ["10.0.0.9", "10.0.0.10", "None"],
        ["web-9", "web-10"],
    ]
    calls = (["sortRows", [{"cells": [text]} for text in reversed(column)], 0, False] for column in columns)
    assert [[row["cells"][0] for row in rows] for rows in call_js(*calls, module="sorting.js")] == columns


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


def test_a_replacement_is_not_labelled_as_a_second_replica() -> None:
    others = ("47cd701fe9f0_shop-web-1", "shop-web-2")
    calls = (["labelOf", {"name": "web"}, [{"name": "shop-web-1"}, {"name": other}], other] for other in others)
    assert call_js(*calls, module="devlogs.js") == ["web", "web-2"]


def test_a_copied_command_names_its_cluster_and_namespace() -> None:
    commands = {
        "ctl delete pod/a": "ctl API -n default delete pod/a",
        "ctl get pods -A": "ctl API get pods -A",
        "echo 'a | ctl b -n c' | ctl apply -f -": "echo 'a | ctl b -n c' | ctl API -n default apply -f -",
        "ctl container stop a && ctl why pod/a -n b": "ctl HOST container stop a && ctl API why pod/a -n b",
        "ctl status": "ctl HOST status",
    }
    calls = (["withFlags", text, {"flags": "API", "hostFlags": "HOST"}, "default"] for text in commands)
    assert call_js(*calls, module="commands.js") == list(commands.values())


def test_the_command_of_a_terminal_is_split_as_by_a_shell() -> None:
    texts = ["sh", "", """ sh -c 'echo "a  b"' """, r'a\ b "c \" \d" x"y z"' + "''", "a ''"]
    calls = (["splitWords", text] for text in [*texts, "sh -c 'a", 'a"'])
    assert call_js(*calls, module="commands.js") == [*map(shlex.split, texts), None, None]


def test_a_service_is_ready_only_while_something_of_it_runs() -> None:
    services = [
        {"state": "ready", "pods": [], "containers": [{"id": "1", "name": "a"}]},
        {"state": "ready", "pods": [{"namespace": "n", "name": "a"}], "containers": []},
    ]
    pod = {"metadata": {"namespace": "n", "name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    running, exited = ([{"name": "a", "verdict": {"health": health}}] for health in ("ready", "stopped"))
    seen = [(None, None), ([pod], running), ([], exited)]
    projects = call_js(*(["withObservedStates", {"services": services}, *now] for now in seen), module="devstatus.js")
    states = [[service["state"] for service in project["services"]] for project in projects]
    assert states == [["ready", "ready"], ["ready", "ready"], ["stopped", "unknown"]]


def test_a_stale_state_of_a_service_gives_way_to_that_of_its_worst_container() -> None:
    cases = {
        ("ready", "ready failing"): "failed",
        ("ready", "completed"): "completed",
        ("ready", ""): "stopped",
        ("completed", "stopped"): "stopped",
        ("stopped", "ready"): "ready",
        ("starting", "failing"): "failed",
        ("starting", "ready"): "starting",
        ("failed", "ready"): "failed",
        ("building", "failing"): "building",
    }

    def call(state: str, healths: str) -> list[Any]:
        service = {"state": state, "pods": [], "containers": [{"id": "1", "name": "a"}]}
        containers = [{"id": "1", "name": "renamed", "verdict": {"health": health}} for health in healths.split()]
        return ["withObservedStates", {"services": [service]}, None, containers]

    projects = call_js(*(call(*case) for case in cases), module="devstatus.js")
    assert [project["services"][0]["state"] for project in projects] == list(cases.values())


def test_the_log_opens_on_the_container_that_fails() -> None:
    healthy = {"name": "healthy", "ready": True, "state": {"running": {}}}
    old, recent = ({"terminated": {"exitCode": 1, "finishedAt": f"2027-01-{day}T07:59:00Z"}} for day in (14, 15))
    others = [
        {"ready": False, "state": {"waiting": {}}, "lastState": old},
        {"ready": False, "state": old},
        {"ready": False, "state": {"running": {}}},
        {**healthy, "lastState": recent},
        {**healthy, "lastState": old},
        {"ready": False, "state": {"terminated": {"exitCode": 0}}},
    ]
    pods = ({"status": {"containerStatuses": [healthy, {**other, "name": "b"}]}} for other in others)
    assert call_js(*(["failingContainer", pod] for pod in pods), module="log.js") == [*"bbbb", None, None]
