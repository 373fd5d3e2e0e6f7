"""At logout and shutdown, systemd signals the pods' supervisors, and kills what is left. No daemon is there to help."""

import json
import os
import shlex
import signal
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.containers import stop_plan
from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

LOOP = "echo ready; sleep 1000 & wait"
LONG_S = 3600
"""A grace period that no test waits for."""


SERVER = """
import http.server, signal, sys, time
def record(text):
    with open("/marks/log", "a") as log:
        print(text, file=log)
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.2)
        record(self.path)
        self.send_error(500)
signal.signal(signal.SIGTERM, lambda *_: (record("signal"), sys.exit(7)))
server = http.server.socketserver.TCPServer(("", 8080), Handler)
print("ready", flush=True)
server.serve_forever()
"""


def python(code: str) -> str:
    return f"exec python3 -c {shlex.quote(code)}"


def isolate(config: Any) -> None:
    config.linux.security_context.namespace_options.pid = cri.CONTAINER


def isolated_sandbox(runtime: Any) -> Any:
    """A sandbox whose containers each have a PID namespace, as is Kubernetes' default."""
    config = runtime.sandbox_config()
    isolate(config)
    return runtime.run_sandbox(config)


def start(runtime: Any, sandbox: Any, marks: Path, name: str, script: str, plan: Any = None, **fields: Any) -> str:
    annotations = {stop_plan.ANNOTATION: json.dumps(plan)} if plan else {}
    mounts = [cri.Mount(container_path="/marks", host_path=str(marks))]
    fields |= {"name": name, "annotations": annotations, "mounts": mounts}
    container = runtime.run(sandbox, "sh", "-c", script, change=isolate, **fields)
    runtime.logged(container, "ready")
    return container


def recording(name: str, signal_name: str = "TERM", pause_s: float = 0) -> str:
    return f"trap 'sleep {pause_s}; echo {name} >>/marks/log; exit 7' {signal_name}; {LOOP}"


def pid_of(runtime: Any, container: str) -> int:
    request = cri.ContainerStatusRequest(container_id=container, verbose=True)
    return json.loads(runtime.cri.ContainerStatus(request).info["info"])["pid"]


def has_exited(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except OSError:
        return True


def test_a_supervisor_stops_its_containers_by_their_plans_without_the_daemon(own_runtime: Any, tmp_path: Path) -> None:
    sandbox = isolated_sandbox(own_runtime)
    hook = {"command": ["sh", "-c", "sleep 0.4; echo hook >>/marks/log"]}
    plans = {"app": {"grace_s": LONG_S, "hook": hook}, "sidecar": {"grace_s": LONG_S, "after": ["app", "gone"]}}
    app = start(
        own_runtime, sandbox, tmp_path, "app", recording("app", "USR1", 0.2), plans["app"], stop_signal="SIGNAL_SIGUSR1"
    )
    sidecar = start(own_runtime, sandbox, tmp_path, "sidecar", recording("sidecar"), plans["sidecar"])
    stubborn = start(own_runtime, sandbox, tmp_path, "stubborn", f"trap '' TERM; {LOOP}", {"grace_s": 1})
    created = own_runtime.create(sandbox, own_runtime.container_config("true", name="created"))
    supervisor = own_runtime.supervisor_of(sandbox[0])
    own_runtime.kill()
    os.kill(supervisor, signal.SIGTERM)
    os.kill(supervisor, signal.SIGHUP)
    until(lambda: has_exited(supervisor), "the supervisor's exit")
    assert (tmp_path / "log").read_text().split() == ["hook", "app", "sidecar"]
    own_runtime.start()
    assert [own_runtime.exited(container).exit_code for container in (app, sidecar, stubborn)] == [7, 7, 137]
    assert own_runtime.status(created).state == cri.CONTAINER_CREATED


def test_http_and_sleep_hooks_run_before_the_signal(knarr: Any, tmp_path: Path) -> None:
    sandbox = isolated_sandbox(knarr)
    try:
        request = {"grace_s": LONG_S, "hook": {"url": "http://127.0.0.1:8080/stop?at once"}}
        web = start(knarr, sandbox, tmp_path, "web", python(SERVER), request)
        pause = {"grace_s": LONG_S, "hook": {"sleep_s": LONG_S}}
        sleeper = start(knarr, sandbox, tmp_path, "sleeper", recording("sleeper"), pause)
        created = knarr.create(sandbox, knarr.container_config("true", name="created"))
        os.kill(knarr.supervisor_of(sandbox[0]), signal.SIGTERM)
        assert knarr.exited(web).exit_code == 7
        assert (tmp_path / "log").read_text().split() == ["/stop?at%20once", "signal"]
        assert knarr.status(sleeper).state == cri.CONTAINER_RUNNING
        with pytest.raises(grpc.RpcError, match="the pod is terminating"):
            knarr.start_container(created)
    finally:
        knarr.remove(sandbox[0])


@pytest.mark.parametrize(
    ("script", "is_init", "is_pointless"),
    [
        ("echo ready; exec sleep 1000", False, True),
        ("echo ready; exec sleep 1000", True, False),
        (
            python("import signal as s; s.pthread_sigmask(0, [15]); print('ready', flush=True); s.sigwait([15])"),
            False,
            False,
        ),
        ("trap '' TERM; echo ready; exec sleep 1000", False, False),
        (python("import signal as s; s.signal(15, print); print('ready', flush=True); s.pause()"), False, False),
        ("sleep 1000 & echo ready; wait", False, False),  # its child may be finishing a job
    ],
)
def test_only_an_idle_process_that_cannot_get_its_signal_is_not_worth_waiting_for(
    knarr: Any, script: str, is_init: bool, is_pointless: bool
) -> None:
    sandbox = isolated_sandbox(knarr)
    try:
        init = {"dev.knarr/init": str(is_init).lower()}
        container = knarr.run(sandbox, "sh", "-c", script, change=isolate, annotations=init)
        knarr.logged(container, "ready")
        pid = pid_of(knarr, container)
        plan = {"grace_s": stop_plan.DEFAULT_GRACE_S}
        until(lambda: "(sleeping)" in Path(f"/proc/{pid}/status").read_text(), "an idle process")
        until(lambda: stop_plan.is_wait_pointless(plan, pid, signal.SIGTERM) == is_pointless, "the verdict")
        assert not stop_plan.is_wait_pointless({"grace_s": 31}, pid, signal.SIGTERM)
        assert not stop_plan.is_wait_pointless({**plan, "hook": {"sleep_s": 1}}, pid, signal.SIGTERM)
    finally:
        knarr.remove(sandbox[0])


def test_a_container_that_has_changed_its_user_dies_with_its_supervisor(own_runtime: Any, tmp_path: Path) -> None:
    """The kernel forgets the parent-death signal then, as it does when a container gets an AppArmor profile."""
    sandbox = isolated_sandbox(own_runtime)
    script = python("import os, signal; os.setuid(999); print('ready', flush=True); signal.pause()")
    container = start(own_runtime, sandbox, tmp_path, "db", script)
    pid = pid_of(own_runtime, container)
    supervisor = own_runtime.supervisor_of(sandbox[0])
    assert "\nUid:\t999\t" in Path(f"/proc/{pid}/status").read_text()
    own_runtime.kill()
    os.kill(supervisor, signal.SIGKILL)
    try:
        until(lambda: has_exited(pid), "the container's exit")
    finally:
        own_runtime.start()
