"""The steps of the demo, one function each. A step shows what a user would type, and checks the result."""

import json
import re
import signal
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from knarr.ctl.demo import leaks
from knarr.ctl.demo.runner import DemoRun, StepFailed, expect
from knarr.ctl.demo.terminal import TerminalSession
from knarr.ctl.demo.traffic import Traffic, http_get
from knarr.ctl.lib.examples import examples_dir
from knarr.ctl.local.host import processes
from knarr.linux.signals import signal_found

PORT = 8080
EXAMPLE = (examples_dir() / "kubia").resolve()


@dataclass(frozen=True)
class Step:
    """One step of the demo."""

    title: str
    act: Callable[[DemoRun], None]


def base_image(stage: DemoRun) -> None:
    """Build a base image from the host's own Python, without internet access."""
    stage.ctl("image", "from-host", "python3", "--tag", "python:host")
    expect("python" in stage.ctl("image", "ls"), "'ctl image ls' does not list python:host")


def build(stage: DemoRun) -> None:
    """Build an image from a Dockerfile."""
    here = EXAMPLE.relative_to(Path.cwd()) if EXAMPLE.is_relative_to(Path.cwd()) else EXAMPLE
    stage.prompt("cat", str(here / "Dockerfile"))
    stage.show((EXAMPLE / "Dockerfile").read_text())
    stage.ctl("image", "build", "-t", "kubia", str(here))
    expect("kubia" in stage.ctl("image", "ls"), "'ctl image ls' does not list kubia")


def up(stage: DemoRun) -> None:
    """Start the cluster, and check that its node is ready."""
    stage.ctl("up", *([f"--port-offset={stage.port_offset}"] if stage.port_offset else []))
    stage.ctl("status")
    expect("already up" in stage.ctl("up"), "a second 'ctl up' did not report that the cluster is already up")
    nodes = list_objects(stage, "nodes")
    expect(len(nodes) == 1 and has_condition(nodes[0], "Ready"), "the node is not Ready")


def push(stage: DemoRun) -> None:
    """Push the image to the registry and remove it from the node, so that the kubelet has to pull it."""
    image = _image(stage)
    stage.ctl("image", "tag", "kubia", image)
    stage.ctl("image", "push", image)
    stage.ctl("image", "rm", image, "kubia")
    expect(image.rpartition(":")[0] not in stage.ctl("image", "ls"), "the image is still on the node")


def run(stage: DemoRun) -> None:
    """Run three pods with a ReplicationController."""
    stage.ctl("run", "kubia", f"--image={_image(stage)}", f"--port={PORT}", "--replicas=3")
    stage.ctl("wait", "rc/kubia", "--for=jsonpath={.status.readyReplicas}=3", "--timeout=90s")
    stage.ctl("get", "pods", "-o", "wide")
    pods = list_objects(stage, "pods", "-l", "run=kubia")
    addresses = {pod["status"]["podIP"] for pod in pods}
    expect(len(addresses) == 3, f"three pods should have three addresses, they have {sorted(addresses)}")
    for pod in pods:
        response = stage.until(f"{name_of(pod)} responds", partial(_try_request, stage, pod))
        expect(response == f"You've hit {name_of(pod)}", f"{name_of(pod)} responded with {response!r}")
    _show_when_contains(stage, "Pulled", "events", "--for", f"pod/{name_of(pods[0])}")
    stage.record_markers()


def _show_when_contains(stage: DemoRun, text: str, *words: str) -> None:
    """Repeat a command until its output contains ``text``, and show only that run."""

    def attempt() -> str | None:
        output = stage.ctl(*words, shown=False)
        return output if text in output else None

    output = stage.until(f"'ctl {' '.join(words)}' shows {text!r}", attempt)
    stage.prompt("ctl", *words)
    stage.show(output)


def _try_request(stage: DemoRun, pod: dict[str, Any]) -> str | None:
    """Send an HTTP request to a pod, and return the body, or None if the pod is not listening yet."""
    try:
        return http_get(stage.addresses, pod["status"]["podIP"], PORT)
    except ConnectionRefusedError:
        return None


def expose(stage: DemoRun) -> None:
    """Expose the pods through a Service, and check that different pods respond."""
    stage.ctl("expose", "rc", "kubia", "--type=LoadBalancer", "--name=kubia-http")
    stage.ctl("wait", "svc/kubia-http", "--for=jsonpath={.status.loadBalancer.ingress[0].ip}", "--timeout=30s")
    stage.ctl("get", "services")
    host = stage.ctl("get", "svc", "kubia-http", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}", shown=False)
    stage.notes["host"] = host
    bodies = stage.until("the service responds from two pods", lambda: _responses_from_two_pods(stage, host))
    for body in bodies:
        stage.prompt("curl", f"http://{host}:{PORT}")
        stage.show(body)
    cluster_ip = stage.ctl("get", "svc", "kubia-http", "-o", "jsonpath={.spec.clusterIP}", shown=False)
    node_port = stage.ctl("get", "svc", "kubia-http", "-o", "jsonpath={.spec.ports[0].nodePort}", shown=False)
    for address, port in ((cluster_ip, PORT), ("127.0.0.1", int(node_port))):
        expect(http_get(stage.addresses, address, port).startswith("You've hit"), f"{address}:{port} does not respond")
    stage.print_comment(f"the cluster IP {cluster_ip}:{PORT} and the node port 127.0.0.1:{node_port} also respond")


def _responses_from_two_pods(stage: DemoRun, host: str) -> list[str] | None:
    try:
        bodies = [http_get(stage.addresses, host, PORT) for _ in range(8)]
    except OSError:
        return None
    return bodies if len(set(bodies)) >= 2 else None


def heal(stage: DemoRun) -> None:
    """Kill one pod's process and delete another pod, and check that both are replaced."""
    first, second, _ = sorted(list_objects(stage, "pods", "-l", "run=kubia"), key=name_of)
    pid = _pid_of(stage, first)
    stage.print_comment(f"pod {name_of(first)} has PID {pid} on this host")
    stage.prompt("kill", "-9", str(pid))
    signal_found([pid], signal.SIGKILL, lambda: [_pid_of(stage, first)])
    stage.ctl("delete", "pod", name_of(second))
    stage.until("three pods run again", lambda: _is_healed(stage, name_of(first), name_of(second)), 90)
    stage.record_markers()
    stage.ctl("get", "pods")


def _is_healed(stage: DemoRun, killed: str, deleted: str) -> bool | None:
    pods = list_objects(stage, "pods", "-l", "run=kubia")
    restarts = {name_of(pod): _restarts(pod) for pod in pods if has_condition(pod, "Ready")}
    return (len(restarts) == 3 and len(pods) == 3 and restarts.get(killed, 0) >= 1 and deleted not in restarts) or None


def scale_and_inspect(stage: DemoRun) -> None:
    """Scale the application up and down, and inspect it with ``get``, ``describe``, ``logs`` and ``exec``."""
    stage.ctl("scale", "rc", "kubia", "--replicas=5")
    stage.ctl("wait", "rc/kubia", "--for=jsonpath={.status.readyReplicas}=5", "--timeout=90s")
    stage.ctl("get", "rc", "kubia")
    stage.record_markers()
    stage.ctl("scale", "rc", "kubia", "--replicas=2")
    stage.until("two pods are left", lambda: len(list_objects(stage, "pods", "-l", "run=kubia")) == 2 or None, 90)
    stage.ctl("get", "nodes,rc,services,pods")
    for resource in ("nodes", "rc/kubia", "service/kubia-http"):
        stage.ctl("describe", resource)
    first_pod = sorted(list_objects(stage, "pods", "-l", "run=kubia"), key=name_of)[0]
    pod = name_of(first_pod)
    stage.ctl("describe", "pod", pod, lines=60)
    stage.ctl("cri", "pods")
    stage.ctl("cri", "ps")
    stage.until(f"{pod} responds", partial(_try_request, stage, first_pod))
    _show_when_contains(stage, "Received request", "logs", pod, "--tail=3")
    _terminal(stage, pod)


def _terminal(stage: DemoRun, pod: str) -> None:
    """Run ``ctl exec -it`` on a pseudo-terminal, and check that the window size and the exit code are passed on."""
    # This prompt is the same in all versions of Python.
    words = ("exec", "-it", pod, "--", "python3", "-c", "import code; code.interact('')")
    stage.prompt("ctl", *words)
    with TerminalSession(stage.argv(*words), stage.environment, width=90) as terminal:
        terminal.read_until(">>> ")
        terminal.type("from os import *; uname().nodename, ttyname(0), get_terminal_size().columns\n")
        match = terminal.read_until(r"\('([^']+)', '([^']+)', (\d+)\)")
        expect(match[1] == pod and match[3] == "90", f"expected to be in {pod} with 90 columns, saw {match[0]}")
        terminal.read_until(">>> ")
        terminal.resize(132, 40)
        time.sleep(0.5)  # nothing reports the arrival of the size; this pause usually saves a second query
        stage.until("the terminal has the window's new size", lambda: _query_columns(terminal) == 132 or None)
        terminal.type("raise SystemExit(7)\n")
        code = terminal.exit_code()
    stage.show(terminal.transcript)
    expect(code == 7, f"'ctl exec' should exit with the command's exit code 7, but exited with {code}")


def _query_columns(terminal: TerminalSession) -> int:
    terminal.type("get_terminal_size().columns\n")
    columns = int(terminal.read_until(r"\n(\d+)\n")[1])
    terminal.read_until(">>> ")
    return columns


def survive(stage: DemoRun) -> None:
    """Kill the runtime and the API server, and check that no request to the Service fails meanwhile."""
    with Traffic(stage.addresses, stage.notes["host"], PORT) as traffic:
        expect(traffic.settle(20), "the service did not serve 20 requests")
        for name in ("cri_runtime", "apiserver"):
            victim = processes.read_pid_file(stage.layout.pid_file(name))
            if victim is None:
                raise StepFailed(f"{name} is not running")
            stage.print_comment(f"{name} is process {victim.pid}")
            stage.prompt("kill", "-9", str(victim.pid))
            victim.send_signal(signal.SIGKILL)
        expect(traffic.settle(50), "the service stopped responding")
        status = stage.until("the supervisor has restarted both", partial(_healthy_status, stage))
        stage.prompt("ctl", "status")
        stage.show(status)
        stage.ctl("scale", "rc", "kubia", "--replicas=3")
        stage.ctl("wait", "rc/kubia", "--for=jsonpath={.status.readyReplicas}=3", "--timeout=90s")
        expect(traffic.settle(20), "the service stopped responding")
    stage.ctl("get", "pods")
    stage.print_comment(
        f"meanwhile: {sum(traffic.responses.values())} requests succeeded, {len(traffic.failures)} failed"
    )
    for body, count in sorted(traffic.responses.items()):
        stage.print_comment(f"  {count:5} x {body}")
    expect(not traffic.failures, f"requests failed: {'; '.join(traffic.failures[:3])}")


def teardown_step(before: leaks.HostSnapshot) -> Callable[[DemoRun], None]:
    """Return the last step, which stops the cluster and checks that only the state directory remains."""

    def act(stage: DemoRun) -> None:
        stage.record_markers()
        during = leaks.take_snapshot(stage.state_dir).counts()
        stage.ctl("down")
        expect("nothing is running" in stage.ctl("down"), "a second 'ctl down' found something")
        after = leaks.take_snapshot(stage.state_dir)
        first, last = before.counts(), after.counts()
        stage.show(f"{'':20}{'before':>8}{'during':>8}{'after':>8}")
        for kind in leaks.KINDS:
            stage.show(f"{kind:20}{first[kind]:8}{during[kind]:8}{last[kind]:8}")
        leaked, others = leaks.find_leaks(before, after, stage.marks, stage.strict)
        for line in leaks.summary(others, 3):
            stage.print_comment(f"new, but not created by this cluster: {line}")
        expect(not leaked, "left behind: " + "; ".join(leaks.summary(leaked, 20)))
        stage.print_comment(f"nothing is left outside {stage.state_dir}")

    return act


def demo_steps(before: leaks.HostSnapshot) -> Sequence[Step]:
    """Return the demo's steps. ``before`` is a snapshot of the host, which the last step uses to detect leaks."""
    return (
        Step("create a base image from this host's Python", base_image),
        Step("build an image from a Dockerfile", build),
        Step("bring the cluster up", up),
        Step("push the image to the cluster's registry", push),
        Step("run three replicas", run),
        Step("put a load balancer in front", expose),
        Step("kill a process, delete a pod: it heals", heal),
        Step("scale up and down, and inspect the objects", scale_and_inspect),
        Step("kill -9 the runtime and the apiserver: the service stays available", survive),
        Step("take everything down: nothing is left", teardown_step(before)),
    )


def _healthy_status(stage: DemoRun) -> str | None:
    """Return the output of ``ctl status``, or None if a component is unhealthy."""
    try:
        return stage.ctl("status", shown=False)
    except StepFailed:
        return None


# --- queries -------------------------------------------------------------------------------------------------------


def _image(stage: DemoRun) -> str:
    return f"{stage.settings.address('registry')}/kubia:latest"


def list_objects(stage: DemoRun, *words: str) -> list[dict[str, Any]]:
    """Return the objects that ``ctl get words...`` lists, without showing the command."""
    return list(json.loads(stage.ctl("get", *words, "-o", "json", shown=False))["items"])


def name_of(obj: dict[str, Any]) -> str:
    """Return the name of an object."""
    return str(obj["metadata"]["name"])


def has_condition(obj: dict[str, Any], name: str) -> bool:
    """Return whether a condition in an object's status is true."""
    conditions = obj.get("status", {}).get("conditions", ())
    return any(condition["type"] == name and condition["status"] == "True" for condition in conditions)


def _restarts(pod: dict[str, Any]) -> int:
    return sum(status["restartCount"] for status in pod["status"].get("containerStatuses", ()))


def _pid_of(stage: DemoRun, pod: dict[str, Any]) -> int:
    """The host PID of a pod's process, as reported by the container runtime."""
    container = pod["status"]["containerStatuses"][0]["containerID"].rpartition("//")[2]
    match = re.search(r'"pid":\s*(\d+)', stage.ctl("cri", "inspect", container, shown=False))
    if match is None:
        raise StepFailed(f"'ctl cri inspect {container}' shows no pid")
    return int(match[1])
