"""Generated pods and docker commands run under load for a user with a single ID, and no component may restart.

The comparisons with Kubernetes and dockerd check the results of such cases, but they run as root. Without root and
cgroups, knarr itself finds the processes of a container, and kills those that exceed a memory limit. So the load keeps
entering a container that has a limit, and keeps exceeding that limit.
"""

import json
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import docker
import pytest
from support.command_sequences import generator as sequences
from support.command_sequences.runner import write_files
from support.pod_twin import cases, outcome, reference
from support.pod_twin import generator as pods
from support.rootless_host import USER, Computer
from support.seeds import chosen_seed
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.long,
    pytest.mark.serial,
    pytest.mark.timeout(1800),
    pytest.mark.needs("busybox", "docker"),
]

PODS = int(os.environ.get("KNARR_TEST_PODS", "100"))
PODS_AT_ONCE = 20
SEQUENCES = max(1, PODS // 10)
SERVICES, POLICIES = 500, 100
WAIT_S = 300
LIMITED = ("--pull=never", "--network=none", "--memory=32m", "--memory-swap=32m")
GREEDY = ("awk", 'BEGIN { text = "x"; while (1) if (length(text) < 50000000) text = text text }')
KILLED = 137
CLEAR = "docker rm -f web job extra; docker network prune -f && docker volume prune -af"
LOST_ENGINE = re.compile("Cannot connect|error during connect|Internal Server Error")


@contextmanager
def single_id(isolation: str) -> Iterator[Computer]:
    """A host with the image ``box``. The block fails if a component restarts, or logs an exception."""
    with Computer(has_ids=False, isolation=isolation) as host:
        try:
            host.ctl("image", "from-host", "busybox", "--tag=box")
            yield host
            assert host.restarted_components() == []
            logs = [path.read_text() for path in (host.home / ".local/share/knarr/logs").glob("*.log")]
            assert logs and [text[text.index("Traceback") :][:3000] for text in logs if "Traceback" in text] == []
        finally:
            host.ctl("down", "--purge")


@contextmanager
def repeating(*actions: Callable[[], object]) -> Iterator[None]:
    """Repeat each action in a thread of its own until the block ends, and raise the first error of any."""
    has_ended = threading.Event()

    def repeat(action: Callable[[], object]) -> None:
        action()
        while not has_ended.is_set():
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            has_ended.set()
        for thread in threads:
            thread.result()


@contextmanager
def load(host: Computer) -> Iterator[None]:
    """Keep the memory limits busy, with a container of the user's engine. Only the greedy processes may be killed."""

    def enter() -> None:
        assert host.ctl("container", "exec", "limited", "echo", "entered") == "entered\n"

    def exceed() -> None:
        result = host.run("ctl", "container", "exec", "limited", *GREEDY, check=False, timeout=WAIT_S)
        assert result.returncode == KILLED, result.stderr

    host.ctl("container", "run", "--detach", "--name=limited", *LIMITED, "box", "sleep", "86400")
    with repeating(enter, enter, exceed):
        yield


def run_pods(host: Computer, batch: list[cases.Case]) -> int:
    """Create the pods, wait until each has started or reports why it cannot, and delete them. Count the starts."""

    def items(kind: str) -> list[dict]:
        return json.loads(host.ctl("get", kind, "--output=json"))["items"]

    def outcomes() -> list[dict]:
        events = [event for event in items("events") if event["source"].get("component") == "kubelet"]
        return [
            outcome.of_status(pod, [e for e in events if e["involvedObject"].get("uid") == pod["metadata"]["uid"]])
            for pod in items("pods")
        ]

    for case in batch:
        pod = case.pod | {"kind": "Pod", "metadata": case.pod["metadata"] | {"name": case.name}}
        objects = [*case.objects, pod, *(obj for step in case.steps for obj in step.create)]
        text = "\n".join(json.dumps({"apiVersion": "v1", **obj}) for obj in objects)
        directory = host.home / case.name
        host.run("sh", "-ec", f"mkdir -p {directory}/directory; cd {directory}; touch file; ln -s directory link")
        host.run("ctl", "create", "-f", "-", input=text.replace(cases.HOST, str(directory)).replace(cases.SIDE, "one"))
    until(lambda: not any(map(outcome.is_busy, outcomes())), "the kubelet to act on every pod", WAIT_S)
    started = sum(any(key.startswith("event Normal Started") for key in found) for found in outcomes())
    host.ctl("delete", "pods", "--all", f"--timeout={WAIT_S}s")
    return started


@pytest.mark.parametrize("isolation", ["namespaces", "ptrace"])
def test_generated_pods(isolation: str) -> None:
    with single_id(isolation) as host:
        host.ctl("up")
        for archive in reference.write_images(host.home):
            os.chown(archive, USER, USER)
            host.ctl("image", "load", "--input", str(archive))
        generated = pods.generate(chosen_seed(2), PODS)
        with load(host):
            batches = (generated[first : first + PODS_AT_ONCE] for first in range(0, PODS, PODS_AT_ONCE))
            started = sum(run_pods(host, batch) for batch in batches)
        print(f"{started} of {PODS} pods have started a container.")
        assert started > PODS / 3, "only some of the generated pods are meant to be unable to start"


@pytest.mark.parametrize("isolation", ["namespaces", "ptrace"])
def test_many_services_and_policies(isolation: str) -> None:
    def create(kind: str, version: str, specs: list[dict]) -> None:
        objects = (
            {"apiVersion": version, "kind": kind, "metadata": {"name": f"n{number}"}, "spec": spec}
            for number, spec in enumerate(specs)
        )
        host.run("ctl", "create", "-f", "-", input="\n".join(map(json.dumps, objects)))

    def reaches(client: str, service: int) -> bool:
        fetch = ("timeout", "5", "wget", "-qO-", f"n{service}:8080/hostname")
        return host.run("ctl", "exec", f"deployment/{client}", "--", *fetch, check=False).stdout.startswith("web-")

    with single_id(isolation) as host:
        host.ctl("up")
        host.ctl("image", "tag", "box", "box:1")
        for name, replicas in {"web": 5, "friend": 1, "stranger": 1}.items():
            server = ("httpd", "-f", "-p", "8080", "-h", "/etc")
            host.ctl("create", "deployment", name, "--image=box:1", f"--replicas={replicas}", "--", *server)
            host.ctl("rollout", "status", f"deployment/{name}", f"--timeout={WAIT_S}s")
        create("Service", "v1", [{"selector": {"app": "web"}, "ports": [{"port": 8080}]}] * SERVICES)
        until(lambda: reaches("stranger", SERVICES - 1), "the last Service", WAIT_S)
        friends = [{"podSelector": {"matchLabels": {"app": "friend"}}}]
        rules = [{"from": friends, "ports": [{"port": port}]} for port in range(8081 - POLICIES, 8081)]
        web = {"matchLabels": {"app": "web"}}
        create("NetworkPolicy", "networking.k8s.io/v1", [{"podSelector": web, "ingress": [rule]} for rule in rules])
        until(lambda: not reaches("stranger", 0) and reaches("friend", 0), "the last policy", WAIT_S)
        for service in range(0, SERVICES, SERVICES // 5):
            assert reaches("friend", service) and not reaches("stranger", service)


@pytest.mark.parametrize("isolation", ["namespaces", "ptrace"])
def test_generated_docker_commands(isolation: str) -> None:
    with single_id(isolation) as host:
        address = host.run("sh", "-c", 'eval "$(ctl env)"; printf %s "${DOCKER_HOST:?}"').stdout
        with docker.APIClient(address) as api:
            write_files(host.home, b"".join(api.export(api.create_container("box", "true"))))
        shell = ("env", f"--chdir={host.home}", f"DOCKER_HOST={address}", f"START={time.time()}", "bash", "-c")
        host.run(*shell, "docker import base.tar base")
        results = []
        with load(host):
            for commands in sequences.generate(chosen_seed(1), SEQUENCES):
                results += [host.run(*shell, line, check=False, input="", timeout=WAIT_S) for line in commands]
                host.run(*shell, CLEAR, timeout=WAIT_S)
        assert [result for result in results if LOST_ENGINE.search(result.stderr)] == []
        succeeded = sum(result.returncode == 0 for result in results)
        print(f"{succeeded} of {len(results)} commands have succeeded.")
        assert succeeded > len(results) / 3, "only some of the generated commands are meant to fail"


@pytest.mark.parametrize("module", ["knarr.cri_runtime", "knarr.cri_runtime.engine"])
def test_a_component_that_was_killed_is_noticed(module: str) -> None:
    with pytest.raises(AssertionError, match=r"SIGKILL|signal 9"), single_id("namespaces") as host:
        assert host.restarted_components() == []
        host.ctl("container", "ps")
        processes = subprocess.check_output(["ps", "-ww", "-o", "pid=,args=", "-u", str(USER)], text=True)
        (pid,) = re.findall(rf"(?m)^ *(\d+) .* -m {re.escape(module)} .*{re.escape(str(host.home))}/", processes)
        os.kill(int(pid), signal.SIGKILL)
        until(lambda: host.run("ctl", "container", "ps", check=False).returncode == 0, "the engine to respond again")
