"""``ctl why`` names the same cause whether a broken program runs in a pod or in a Docker container."""

import json
import re
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from support.waiting import until

FILES = {
    "Dockerfile": "FROM python:host\nWORKDIR /app\nCOPY src/main.py vendor/\n",
    "src/main.py": "import flask\n",
    "run.sh": "set -e\r\ncd /tmp\r\n",
}


@dataclass(frozen=True)
class Fault:
    """``mount`` is a path in the project and one in the container."""

    cause: str
    command: list[str]
    mount: tuple[str, str] | None = None
    env: dict[str, str] = field(default_factory=dict)
    user: int = 0


def python(code: str) -> list[str]:
    return ["python3", "-Sc", f"import os; {code}"]


FAULTS = {
    "no-file": Fault(
        "/app.yaml is not a file, .* empty directory", python("open('/app.yaml')"), ("app.yaml", "/app.yaml")
    ),
    "typo": Fault("mounted on /site, is an empty directory", python("open('/site/index')"), ("stie", "/site")),
    "elsewhere": Fault("its volumes provide /opt/run.sh", python("open('/etc/run.sh')"), ("run.sh", "/opt/run.sh")),
    "hidden": Fault("hides /app/vendor of the image", ["python3", "-S", "main.py"], ("src", "/app")),
    "crlf": Fault("/run.sh has Windows line endings", ["sh", "/run.sh"], ("run.sh", "/run.sh")),
    "mode": Fault("/run.sh is not an executable file", ["/run.sh"], ("run.sh", "/run.sh")),
    "twice": Fault("python3 receives its own name", ["python3", "python3", "main.py"]),
    "empty": Fault("API_KEY, which is empty", ["sh", "-c", "echo API_KEY is required; exit 1"], env={"API_KEY": ""}),
    "quoted": Fault("PORT includes its quotation marks", python("int(os.environ['PORT'])"), env={"PORT": '"80"'}),
    "address": Fault(
        "cannot listen on 192.0.2.9",
        python("import socket; socket.socket().bind((os.environ['HOST'], 80))"),
        env={"HOST": "192.0.2.9"},
    ),
    "owner": Fault(
        "user 1000, which may not create files in /data",
        python("import sqlite3; sqlite3.connect('/data/db')"),
        ("src", "/data"),
        user=1000,
    ),
    "unrelated": Fault(r"exited with code 1\. Last log line", python("open('/etc')"), ("cache", "/cache")),
}


def to_pod(name: str, fault: Fault, project: Path) -> dict[str, Any]:
    container: dict[str, Any] = {"name": "app", "image": "faulty:1", "command": fault.command}
    container["env"] = [{"name": key, "value": value} for key, value in fault.env.items()]
    spec = {"containers": [container], "restartPolicy": "Never", "securityContext": {"runAsUser": fault.user}}
    if fault.mount:
        container["volumeMounts"] = [{"name": "files", "mountPath": fault.mount[1]}]
        spec["volumes"] = [{"name": "files", "hostPath": {"path": str(project / fault.mount[0])}}]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def to_service(name: str, fault: Fault) -> dict[str, Any]:
    service = {"image": "faulty:1", "container_name": name, "command": fault.command, "user": str(fault.user)}
    return service | {"environment": fault.env, "volumes": ["./" + ":".join(fault.mount)] if fault.mount else []}


def test_pods_and_containers_get_the_same_explanations(cluster: Any, tmp_path: Path) -> None:
    def explains_all(kind: str) -> bool:
        problems = json.loads(cluster.ctl("why", kind, "-o", "json")).get("problems", [])
        summaries = {problem["object"]["name"]: problem["summary"] for problem in problems}
        wrong = [name for name, fault in FAULTS.items() if not re.search(fault.cause, summaries.get(name, ""))]
        assert not wrong, [summaries.get(name, name) for name in wrong]
        return True

    (tmp_path / "src").mkdir()
    (tmp_path / "src").chmod(0o755)
    services = {name: to_service(name, fault) for name, fault in FAULTS.items()}
    for name, text in {**FILES, "compose.yaml": json.dumps({"services": services})}.items():
        (tmp_path / name).write_bytes(text.encode())
    cluster.ctl("image", "build", "-t", "faulty:1", str(tmp_path))
    cluster.ctl("compose", "-f", str(tmp_path / "compose.yaml"), "create")
    assert "permission denied" in cluster.run("container", "start", *FAULTS).stderr
    pods = [json.dumps(to_pod(name, fault, tmp_path)) for name, fault in FAULTS.items()]
    cluster.ctl("apply", "-f", "-", stdin="\n---\n".join(pods))
    for kind in ("containers", "pods"):
        until(partial(explains_all, kind), f"the causes for {kind}", 90, retry_on=AssertionError)
