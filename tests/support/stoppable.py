"""Workloads that record in a directory of the host how they were stopped."""

import json
import shlex

ORDERLY = ["hook", "app USR1", "last TERM", "first TERM"]
"""What :func:`orderly_pod` records when it is stopped as Kubernetes does it."""


def script(name: str, pause_s: float = 0) -> str:
    """A shell script that records its start, and later its stop signal. It takes ``pause_s`` to exit."""
    traps = "".join(
        f"trap 'busybox sleep {pause_s}; echo {name} {signal} >>/marks/log; exit 0' {signal}; "
        for signal in ("TERM", "USR1")
    )
    return f"{traps}echo >/marks/{name}.started; busybox sleep 99999 & wait"


def container(name: str, text: str = "", **fields: object) -> dict[str, object]:
    """A container that runs the script ``text``, by default :func:`script`."""
    command = ["busybox", "sh", "-c", text or script(name)]
    mount = {"name": "marks", "mountPath": "/marks"}
    return {"name": name, "image": "busybox:host", "command": command, "volumeMounts": [mount], **fields}


def pod(name: str, marks: object, *containers: dict[str, object], **fields: object) -> str:
    """The manifest of a pod whose containers have the directory ``marks``."""
    volumes = [{"name": "marks", "hostPath": {"path": str(marks)}}]
    spec = {"os": {"name": "linux"}, "volumes": volumes, "containers": containers, **fields}
    return json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})


def orderly_pod(marks: object) -> str:
    """A pod with a preStop hook, a stop signal and two sidecars. Each step is slower than the next one."""
    hook = {"exec": {"command": ["busybox", "sh", "-c", "busybox sleep 0.6; echo hook >>/marks/log"]}}
    app = container("app", script("app", 0.4), lifecycle={"preStop": hook, "stopSignal": "SIGUSR1"})
    sidecars = [
        container(name, script(name, pause_s), restartPolicy="Always")
        for name, pause_s in (("first", 0), ("last", 0.2))
    ]
    return pod("orderly", marks, app, initContainers=sidecars, terminationGracePeriodSeconds=60)


def run_words(marks: object, name: str, *flags: str) -> list[str]:
    """The arguments of ``ctl`` that run :func:`script` in a Docker container."""
    run = ["container", "run", "-d", "--name", name, "-v", f"{marks}:/marks", *flags]
    return [*run, "busybox:host", "busybox", "sh", "-c", script(name)]


def run_command(marks: object, name: str, *flags: str) -> str:
    """The same for a shell."""
    return shlex.join(["ctl", *run_words(marks, name, *flags)])
