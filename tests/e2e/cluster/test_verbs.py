"""Everyday commands against a real cluster."""

import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from support import gateway_api
from support.waiting import until

from knarr.ctl.local.host import supervisor_client
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.metrics.dashboard import PANELS
from knarr.ctl.supervisor.probe import LivenessProbe
from knarr.ctl.supervisor.spec import ComponentSpec

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
SERVER = "import http.server as h; h.ThreadingHTTPServer(('', 8000), h.SimpleHTTPRequestHandler).serve_forever()"


@pytest.fixture(scope="module")
def web(cluster: Any) -> Iterator[str]:
    """A pod that serves its root directory on port 8000."""
    image = ["--image=python:host", "--image-pull-policy=Never"]
    cluster.ctl("run", "web", *image, "--port=8000", "--restart=Never", "--command", "--", "python3", "-c", SERVER)
    cluster.ctl("wait", "pod/web", "--for=condition=Ready", "--timeout=60s")
    yield "web"
    cluster.ctl("delete", "pod", "web", "--now")


def test_a_second_up_reports_already_up_and_changes_nothing(cluster: Any) -> None:
    before = cluster.pid("apiserver")
    assert "already up" in cluster.up()
    assert cluster.pid("apiserver") == before


def test_every_component_and_the_supervisor_are_healthy(cluster: Any) -> None:
    expected = [component.name for component in components(LocalCluster.load(cluster.layout))]
    rows = [line.split()[:2] for line in cluster.ctl("status").splitlines()[1:]]
    rows = [row for row in rows if row != ["engine", "Healthy"]]  # it runs on demand
    assert rows == [[name, "Healthy"] for name in (*expected, "supervisor")]
    assert {"store", "apiserver", "scheduler", "controllers", "kubelet"} <= {*expected}


def test_every_component_responds_to_liveness_probes(cluster: Any) -> None:
    for component in components(LocalCluster.load(cluster.layout)):
        part = ComponentSpec(supervisor_client.part_of(component, cluster.layout, {}))
        probe = LivenessProbe(part, cluster.pid(component.name))
        until(lambda probe=probe: probe.has_response(), f"{component.name} responds")


def test_the_components_have_the_metrics_that_the_dashboard_shows(cluster: Any, web: str) -> None:
    samples = [line for line in cluster.ctl("metrics").splitlines() if line and not line.startswith("#")]
    for line in samples:
        float(re.sub(r"^\w+(\{.*\})? ", "", line).split()[0])  # Prometheus refuses a page with anything else
    exported = {re.split(r"[{ ]", line)[0] for line in samples}
    expected = re.findall(
        r"\b(?:[a-z]+_){2,}[a-z_]+(?=[\[{)]|$)", "\n".join(query for _, _, query, _ in PANELS), re.MULTILINE
    )
    assert len(expected) > 10 and set(expected) <= exported


def test_the_node_is_ready_and_described(cluster: Any) -> None:
    [node] = cluster.get("nodes")["items"]
    text = cluster.ctl("describe", "node", node["metadata"]["name"])
    assert "Non-terminated Pods:" in text and "KubeletReady" in text
    assert "node-role.kubernetes.io/control-plane" in node["metadata"]["labels"]


def test_exec_gives_the_commands_exit_code_and_streams(cluster: Any, web: str) -> None:
    script = "import sys; print(sys.stdin.read().upper()); print('e', file=sys.stderr); sys.exit(3)"
    result = cluster.run("exec", "-i", web, "--", "python3", "-c", script, stdin="hello")
    assert (result.returncode, result.stdout) == (3, "HELLO\n")
    assert result.stderr == "e\ncommand terminated with exit code 3\n"


def test_pods_find_services_by_name(cluster: Any, web: str) -> None:
    address = cluster.get("service", "kubernetes")["spec"]["clusterIP"]
    script = "import socket; print(*(socket.gethostbyname(name) for name in ('kubernetes', 'kubernetes.default.svc')))"
    assert cluster.ctl("exec", web, "--", "python3", "-c", script) == f"{address} {address}\n"


def test_files_are_copied_to_and_from_a_pod(cluster: Any, web: str, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    tree.mkdir()
    (tree / "a").write_bytes(bytes(range(256)) * 4096)
    cluster.ctl("cp", str(tree), f"default/{web}:/tmp")
    cluster.ctl("cp", str(tree / "a"), f"{web}:/tmp/b")
    cluster.ctl("cp", f"{web}:/tmp/tree", str(tmp_path / "back"))
    cluster.ctl("cp", f"{web}:/tmp/b", str(tmp_path / "back"))
    assert {path.name for path in (tmp_path / "back").iterdir()} == {"a", "b"}
    assert all(path.read_bytes() == (tree / "a").read_bytes() for path in (tmp_path / "back").iterdir())
    for source, target in ((f"{tree}/.", "/tmp"), (f"{tree}/./", "/tmp/new")):  # only the contents, as with cp(1)
        cluster.ctl("cp", source, f"{web}:{target}")
        cluster.ctl("exec", web, "--", "sh", "-c", f"test -f {target}/a && test -k /tmp")
    cluster.ctl("exec", web, "--", "python3", "-c", "import os; os.symlink('tree', '/tmp/-link')")
    for _ in range(2):  # the second copy must not follow the first
        cluster.ctl("cp", f"{web}:/tmp/-link", str(tmp_path / "link"))
    assert [*(tmp_path / "link").iterdir()] == [tmp_path / "link/a"]
    missing = cluster.run("cp", f"{web}:/none", str(tmp_path))
    assert missing.returncode == 1 and "none: Cannot stat: No such file or directory" in missing.stderr


def test_exec_of_a_missing_program_fails_with_its_path(cluster: Any, web: str) -> None:
    result = cluster.run("exec", web, "--", "/no/such/program")
    assert result.returncode not in (0, None) and "/no/such/program" in result.stderr


def test_the_output_of_a_pod_that_exited_before_the_attach_is_shown(cluster: Any) -> None:
    image = ["--image=python:host", "--image-pull-policy=Never"]
    command = ["--restart=Never", "--command", "--", "sh", "-c", "echo all; exit 3"]
    argv = [sys.executable, "-m", "knarr.ctl", "run", "quick", "-i", "--rm", *image, *command]
    environment = {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir)}
    node = cluster.get("nodes")["items"][0]["metadata"]["name"]
    cluster.ctl("cordon", node)  # the pod must not start until ctl is stopped, or ctl could attach in time
    with subprocess.Popen(argv, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as run:
        try:
            cluster.ctl("wait", "pod/quick", "--for=create", "--timeout=60s")
            run.send_signal(signal.SIGSTOP)
            cluster.ctl("uncordon", node)
            cluster.ctl("wait", "pod/quick", "--for=jsonpath={.status.phase}=Failed", "--timeout=60s")
        finally:
            run.send_signal(signal.SIGCONT)
        assert (run.communicate()[0], run.returncode) == ('all\npod "quick" deleted\n', 3)


def test_a_selector_shows_ten_lines_unless_tail_is_set(cluster: Any) -> None:
    flags = ["--image=python:host", "--image-pull-policy=Never", "--restart=Never", "--command"]
    cluster.ctl("run", "count", *flags, "--", "python3", "-c", "for number in range(12): print(number)")
    cluster.ctl("wait", "pod/count", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s")
    for tail, lines in (([], 10), (["--tail=-1"], 12), (["--tail=11"], 11), (["--tail=0"], 0)):
        assert len(cluster.ctl("logs", "-l", "run=count", *tail).split()) == lines
    cluster.ctl("delete", "pod", "count")


def test_logs_show_what_was_written_and_follow(cluster: Any) -> None:
    script = "import time; print('one', flush=True); time.sleep(1); print('two', flush=True)"
    image = ["--image=python:host", "--image-pull-policy=Never"]
    cluster.ctl("run", "talk", *image, "--restart=Never", "--command", "--", "python3", "-c", script)
    cluster.ctl("wait", "pod/talk", "--for=jsonpath={.status.containerStatuses[0].state.*.startedAt}", "--timeout=60s")
    assert cluster.ctl("logs", "-f", "talk") == "one\ntwo\n"
    assert cluster.ctl("logs", "talk", "--tail=1") == "two\n"
    cluster.ctl("wait", "pod/talk", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=30s")
    assert "Completed" in cluster.ctl("get", "pod", "talk")
    cluster.ctl("delete", "pod", "talk")


def test_a_workload_name_resolves_to_its_diagnosis_logs_and_history(cluster: Any) -> None:
    crash = ("sh", "-c", "echo password is hunter2; exit 3")
    cluster.ctl("create", "deployment", "bill", "--image=python:host", "--", *crash)
    until(lambda: "Last log line: password is hunter2" in cluster.ctl("why"), "the last line")
    # Without a readiness probe, the pod is ready for a moment after each restart.
    until(lambda: re.search("^deployment/bill +has 0 of 1 pod ready", cluster.ctl("why"), re.MULTILINE), "the problem")
    for verb in ("why", "logs"):
        result = until(lambda verb=verb: d if "hunter2" in (d := cluster.run(verb, "bill")).stdout else None, verb)
        assert result.stderr == "No pod is named bill: using deployment/bill\n"
    assert "using deployment/bill" in cluster.run("exec", "bill", "--", "true").stderr
    assert "using" not in cluster.run("logs", "pod/bill").stderr

    cluster.ctl("create", "role", "lister", "--verb=get,list", "--resource=pods,deployments,replicasets")
    cluster.ctl("create", "rolebinding", "lister", "--role=lister", "--user=lisa")

    def names_the_pod_without_its_log(*args: str) -> bool:
        output = cluster.ctl(*args, "--as", "lisa")
        assert "hunter2" not in output
        return "Pod bill-" in output

    until(lambda: names_the_pod_without_its_log("why"), "the overview")
    until(lambda: names_the_pod_without_its_log("why", "bill", "-o", "json"), "the diagnosis")

    cluster.ctl("scale", "deployment/bill", "--replicas=0")
    assert [line.split()[3] for line in cluster.ctl("history", "deployment/bill").splitlines()[1:]] == [
        "kubernetes-admin"
    ] * 2
    assert "status." in cluster.ctl("history", "deployment/bill", "--all")
    assert "deployment/bill: spec.replicas: 1 → 0" in cluster.ctl("history")
    assert "ctl container run" in cluster.run("run", "-it", "--rm", "python:host").stderr
    cluster.ctl("delete", "deployment/bill", "role/lister", "rolebinding/lister")


def test_a_pod_is_explained_traced_and_restored(cluster: Any) -> None:
    """Follows one pod from its creation through its deletion to its restoration."""
    run = ["run", "story", "--image=python:host", "--image-pull-policy=Never", "--restart=Never", "--command", "--"]
    cluster.ctl(*run, "python3", "-m", "http.server", "8000")
    cluster.ctl("wait", "pod/story", "--for=condition=Ready", "--timeout=60s")
    assert cluster.ctl("why", "pod/story").startswith("Pod story is running and ready.\n")
    assert "Pod story  Running" in cluster.ctl("tree", "pod/story")
    traced = cluster.ctl("trace", "pod/story")
    order = ["create pod story (by kubernetes-admin)", "chooses node", "RunPodSandbox", "CreateContainer", "is ready"]
    assert sorted(order, key=traced.index) == order, traced
    cluster.ctl("expose", "pod", "story", "--port=8000")
    address = cluster.get("service", "story")["spec"]["clusterIP"]
    until(lambda: "service story sends requests to it" in cluster.ctl("trace", "pod/story"), "the EndpointSlice")
    subprocess.run(
        ["curl", "-sf", "--retry", "20", "--retry-delay", "1", "--retry-all-errors", address + ":8000"], check=True
    )
    cluster.ctl(
        "wait", "--for=create", "event", f"story.{cluster.get('pod', 'story')['metadata']['uid']}", "--timeout=20s"
    )
    assert cluster.ctl("trace", "pod/story").splitlines()[-1].endswith("proxy         makes the first connection to it")
    for verb in ("describe", "tree", "why"):
        assert re.search(rf"^URL: +http://{address}:8000$", cluster.ctl(verb, "service/story"), re.MULTILINE), verb
    until(lambda: "connection to the pod, listener" in cluster.ctl("why", "service/story"), "the probes")
    cluster.ctl("delete", "service", "story")
    cluster.ctl("delete", "pod", "story", "--now")
    assert "It was deleted by kubernetes-admin." in cluster.ctl("why", "pod/story")
    first = cluster.ctl("history", "pod/story").splitlines()[-1].split()[0]
    assert "story" in cluster.ctl("get", "pods", "--at", first)
    assert "pod/story created" in cluster.ctl("undo", "--yes")
    assert cluster.get("pod", "story")["metadata"]["name"] == "story"
    cluster.ctl("delete", "pod", "story", "--now")


def test_undo_says_what_goes_with_an_object_and_what_did_not_come_back(cluster: Any) -> None:
    cluster.ctl("create", "deployment", "past", "--image=first", "--replicas=0")
    cluster.ctl("wait", "--for=jsonpath={.status.observedGeneration}", "deployment/past")
    [first] = cluster.ctl("get", "replicasets", "-l", "app=past", "-o", "jsonpath={.items[*].metadata.name}").split()
    declined = cluster.run("undo", stdin="n")
    assert f"may also delete ReplicaSet {first}" in declined.stdout and not declined.stderr
    cluster.ctl("set", "image", "deployment/past", "first=second")
    cluster.ctl("rollout", "status", "deployment/past")
    cluster.ctl("delete", "deployment/past")
    assert f"This did not come back: ReplicaSet {first} (rollout history).\n" in cluster.ctl("undo", "--yes")
    cluster.ctl("delete", "deployment/past")


def test_undo_reverts_a_new_crd_with_its_objects(cluster: Any) -> None:
    files = [f"--filename={EXAMPLES}/operator/{name}.yaml" for name in ("definition", "hello")]
    cluster.ctl("apply", *files)
    output = cluster.ctl("undo", "--yes")
    assert "crontab.stable.example.com/hello deleted" in output
    assert "customresourcedefinition.apiextensions.k8s.io/crontabs.stable.example.com deleted" in output


def test_port_forward_reaches_the_pod(cluster: Any, web: str) -> None:
    environment = {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir), "PYTHONUNBUFFERED": "1"}
    argv = [sys.executable, "-m", "knarr.ctl", "port-forward", web, ":8000"]
    with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True) as forward:
        try:
            assert forward.stdout is not None
            port = int(forward.stdout.readline().split()[2].rpartition(":")[2])
            for _ in range(3):
                connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
                connection.request("GET", "/")
                assert connection.getresponse().status == 200
                connection.close()
        finally:
            forward.send_signal(signal.SIGINT)
    assert forward.returncode == 130


def test_an_image_that_does_not_exist_is_reported(cluster: Any) -> None:
    name = f"127.0.0.1:{5000 + cluster.port_offset}/no-such-image"
    cluster.ctl("run", "lost", f"--image={name}", "--restart=Never")
    waiting = ("ErrImagePull", "ImagePullBackOff")
    until(lambda: any(w in cluster.ctl("get", "pod", "lost") for w in waiting), "the pod waits")
    assert "no-such-image" in cluster.ctl("describe", "pod", "lost")
    cluster.ctl("delete", "pod", "lost", "--now")


def test_a_manifest_with_an_unknown_field_stores_nothing(cluster: Any) -> None:
    manifest = "apiVersion: v1\nkind: Pod\nmetadata: {name: wrong}\nspec: {containers: [{name: a, imag: x}]}\n"
    result = cluster.run("apply", "-f", "-", stdin=manifest)
    assert result.returncode == 1 and "spec.containers[0].imag: unknown field" in result.stderr
    assert 'pods "wrong" not found' in cluster.run("get", "pod", "wrong").stderr


def test_watch_shows_changes_as_they_come(cluster: Any) -> None:
    environment = {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir), "PYTHONUNBUFFERED": "1"}
    argv = [sys.executable, "-m", "knarr.ctl", "get", "configmaps", "-w"]
    with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True) as watch:
        assert watch.stdout is not None
        cluster.ctl("create", "configmap", "first", "--from-literal=a=b")
        assert "NAME" in watch.stdout.readline()
        assert watch.stdout.readline().startswith("first")
        watch.send_signal(signal.SIGINT)
    assert watch.returncode == 130
    cluster.ctl("delete", "configmap", "first")


def test_cordon_keeps_pods_off_the_node(cluster: Any) -> None:
    node = cluster.get("nodes")["items"][0]["metadata"]["name"]
    assert cluster.ctl("cordon", node) == f"node/{node} cordoned\n"
    assert "SchedulingDisabled" in cluster.ctl("get", "nodes")
    cluster.ctl("run", "waits", "--image=python:host", "--image-pull-policy=Never", "--restart=Never")
    until(lambda: "FailedScheduling" in cluster.ctl("events", "--for", "pod/waits"), "an event says why")
    cluster.ctl("uncordon", node)
    scheduled = "--for=condition=PodScheduled"
    cluster.ctl("wait", "pod/waits", scheduled, "--timeout=30s")
    cluster.ctl("delete", "pod", "waits", "--now")


def test_a_drained_node_loses_its_pods_until_it_is_uncordoned(cluster: Any, web: str) -> None:
    node = cluster.get("nodes")["items"][0]["metadata"]["name"]
    cluster.ctl("create", "deployment", "guest", "--image=python:host", "--", "python3", "-c", SERVER)
    cluster.ctl("rollout", "status", "deployment/guest", "--timeout=60s")
    try:
        refused = cluster.run("drain", node)
        assert refused.returncode == 1 and f"use --force to override): default/{web}" in refused.stderr
        drained = cluster.ctl("drain", node, "--pod-selector=app=guest", "--grace-period=1")
        assert "evicting pod default/guest-" in drained and drained.endswith(f"node/{node} drained\n")
        replacements = until(lambda: cluster.get("pods", "-lapp=guest")["items"], "the replacement")
        assert [pod["status"]["phase"] for pod in replacements] == ["Pending"]
    finally:
        cluster.ctl("uncordon", node)
    cluster.ctl("rollout", "status", "deployment/guest", "--timeout=60s")
    cluster.ctl("delete", "deployment", "guest")


def test_a_new_user_may_do_what_a_role_allows(cluster: Any) -> None:
    cluster.ctl("config", "add-user", "ann", "--group=staff")
    assert "is forbidden" in cluster.run("get", "pods", "--context=ann").stderr
    cluster.ctl("create", "clusterrolebinding", "staff", "--clusterrole=view", "--group=staff")
    assert cluster.run("get", "pods", "--context=ann").returncode == 0
    assert "[staff system:authenticated]" in cluster.ctl("auth", "whoami", "--context=ann")
    assert cluster.run("get", "pods", "--as=bob", "--as-group=staff").returncode == 0
    refused = cluster.run("get", "pods", "--as=bob", "--context=ann").stderr
    assert 'User "ann" cannot impersonate resource "users"' in refused
    cluster.ctl("delete", "clusterrolebinding", "staff")


def test_an_ingress_routes_to_services(cluster: Any, web: str) -> None:
    cluster.ctl("expose", "pod", web, "--name=shop", "--port=80", "--target-port=8000")
    cluster.ctl("create", "ingress", "shop", "--rule=shop.test/etc*=shop:80")
    query = "jsonpath={.status.loadBalancer.ingress[0].ip}"
    cluster.ctl("wait", "ingress/shop", f"--for={query}", "--timeout=30s")
    address = cluster.ctl("get", "ingress", "shop", "-o", query)

    def status_of(path: str, host: str = "shop.test") -> int | None:
        connection = http.client.HTTPConnection(address, timeout=5)
        try:
            connection.request("GET", path, headers={"Host": host})
            return connection.getresponse().status
        except ConnectionRefusedError:
            return None
        finally:
            connection.close()

    interrupted = (ConnectionResetError, BrokenPipeError, TimeoutError)  # while the HTTP server starts or stops
    until(lambda: status_of("/etc/hostname") == 200, "the pod to respond at the address", retry_on=interrupted)
    assert (status_of("/proc"), status_of("/etc/hostname", "other.test")) == (404, 404)
    cluster.ctl("delete", "ingress,service", "shop")
    until(lambda: status_of("/") is None, "the address to stop responding", retry_on=interrupted)


def test_a_route_divides_requests_by_weight(cluster: Any, web: str) -> None:
    backends = [gateway_api.backend(name, 8000, weight=weight) for name, weight in (("stable", 3), ("canary", 1))]
    route = gateway_api.route("shop", {"matches": [{"path": {"value": "/etc/hostname"}}], "backendRefs": backends})
    objects = [gateway_api.gateway(), route]
    for args in (("apply", "-f", "-"), ("get", "httproutes")):  # the fast paths
        assert "standard-install.yaml" in cluster.run(*args, stdin=json.dumps(route)).stderr
    command = ["--command", "--", "python3", "-c", SERVER]
    cluster.ctl("run", "canary", "--image=python:host", "--image-pull-policy=Never", "--restart=Never", *command)
    for pod, name in ((web, "stable"), ("canary", "canary")):
        cluster.ctl("expose", "pod", pod, f"--name={name}", "--port=8000")
    manifests = "\n".join(map(json.dumps, [*gateway_api.crds(), *objects]))
    cluster.ctl("apply", "--server-side", "-f", "-", stdin=manifests)

    url = cluster.ctl("url", "httproute/shop", "--timeout=60s").strip()

    def fetch_hostname() -> str:
        with urlopen(url, timeout=30) as response:
            return response.read().decode().strip()

    for name in (web, "canary"):  # a pod without a readiness probe is ready before it listens
        until(lambda name=name: fetch_hostname() == name, f"a response from {name}", retry_on=OSError)
    assert Counter(fetch_hostname() for _ in range(20)) == {web: 15, "canary": 5}
    assert "25% of */etc/hostname: Service canary sends requests to 1 pod." in cluster.ctl("why", "httproute/shop")

    cluster.ctl("delete", "pod/canary", "service/canary", "service/stable", "gateway/main", "--now")
    refused = cluster.run("url", "httproute/shop", "--timeout=0")
    assert (refused.returncode, refused.stdout) == (1, "") and "ctl why httproute/shop" in refused.stderr
    assert "refers to Gateway main, which does not exist" in cluster.ctl("why")
    cluster.ctl("delete", "-f", "-", stdin="\n".join(map(json.dumps, gateway_api.crds())))


def test_names_of_existing_objects_are_completed(cluster: Any, web: str) -> None:
    cluster.ctl("container", "create", "--name", "made", "python:host", "true")
    for line, expected in (
        ("get pods we", "web"),
        ("logs pod/we", "pod/web"),
        ("exec web -c ", "web"),
        ("get pods -n kube-s", "kube-system"),
        ("image rm py", "python:host"),
        ("container run -it py", "python:host"),
        ("container rm ma", "made"),
        ("container stop ma", ""),
    ):
        assert cluster.ctl("__complete", "bash", f"ctl {line}").split() == expected.split(), line
    cluster.ctl("container", "rm", "made")


@pytest.mark.parametrize(("language", "program"), [("python", sys.executable), ("js", "node")])
def test_the_programs_in_the_docs_run(cluster: Any, tmp_path: Path, language: str, program: str) -> None:
    root = Path(__file__).resolve().parents[3]
    match = re.search(
        rf"^```{language}\n(.*?)^```$", (root / "docs/reference/grpc.md").read_text(), re.MULTILINE | re.DOTALL
    )
    assert match is not None
    (tmp_path / "program").write_text(match[1])
    environment = {**os.environ, "NODE_PATH": f"{root}/.venv/node/node_modules"}
    if language == "js":
        check = [program, "-e", "require('@grpc/grpc-js'); require('@grpc/proto-loader')"]
        if shutil.which(program) is None or subprocess.run(check, env=environment, capture_output=True).returncode:
            pytest.skip("node, @grpc/grpc-js and @grpc/proto-loader are not installed")
    for line in cluster.ctl("env").splitlines():
        name, _, value = line.removeprefix("export ").partition("=")
        environment[name] = value
    for _ in range(2):  # the second time, the object already exists
        result = subprocess.run(
            [program, tmp_path / "program"], env=environment, capture_output=True, text=True, timeout=60
        )
        assert (result.returncode, result.stderr) == (0, "")
        assert f"from-{'node' if language == 'js' else 'python'} greeting\n" in result.stdout


COMPOSE_FILE = """
x-python: &python {image: "python:host", stop_grace_period: 1s}
services:
  seed:
    <<: *python
    command: sh -c 'echo "$$(echo $$WORD)" > /data/note'
    environment: {WORD: seeded}
    volumes: [data:/data]
  site:
    <<: *python
    command: python3 -m http.server 8000 --directory /srv
    ports: ["8081:8000"]
    volumes: [data:/srv/data, ./page.txt:/srv/page.txt]
    secrets: [{source: key, target: /srv/key}]
    healthcheck: {test: test -s /srv/data/note, interval: 1s}
    depends_on: {seed: {condition: service_completed_successfully}}
    networks: {default: {aliases: [backend]}}
  visitor:
    <<: *python
    command: [python3, /visit.py]
    configs: [{source: visit, target: /visit.py}]
volumes: {data: }
secrets: {key: {file: key.txt}}
configs:
  visit:
    content: |
      import time, urllib.request as web
      places = "site:8000/data/note", "backend:8000/page.txt", "site-published:8081/key"
      while True:
          try:
              pages = [web.urlopen(f"http://{place}", timeout=2).read() for place in places]
              print(*b"".join(pages).decode().split(), flush=True)
          except OSError:
              pass
          time.sleep(0.5)
"""


def test_a_converted_compose_project_runs(cluster: Any, tmp_path: Path) -> None:
    for name, text in {"compose.yaml": COMPOSE_FILE, "page.txt": "page\n", "key.txt": "key\n"}.items():
        (tmp_path / name).write_text(text)
    cluster.ctl("compose", "--project-directory", str(tmp_path), "convert", "-o", str(tmp_path / "app.yaml"))
    cluster.ctl("create", "namespace", "converted")
    try:
        cluster.ctl("-n", "converted", "apply", "-f", str(tmp_path / "app.yaml"))
        logs = ("-n", "converted", "logs", "deployment/visitor")
        until(lambda: "seeded page key" in cluster.run(*logs).stdout, "the visitor's line", 120)
    finally:
        cluster.ctl("delete", "namespace", "converted")
