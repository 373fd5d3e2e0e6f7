"""The commands that ``ctl why`` suggests work as printed, in a shell that has not selected the cluster."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.waiting import until

LONG_CRASH = "print('Error: too deep'); print('    at f (a.js:1)\\n' * 900); exit(1)"


def shell(command: str) -> str:
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    result = subprocess.run(["bash", "-o", "pipefail", "-c", command], env=environment, capture_output=True, text=True)
    assert not result.returncode and "has no effect" not in result.stderr, f"{command}: {result.stderr}"
    return result.stdout


def advice(command: str) -> list[str]:
    return [step["command"] for step in json.loads(shell(f"{command} -o json")).get("next", ())]


@pytest.mark.parametrize(("current", "namespace"), [("default", "kube-public"), ("kube-public", "default")])
def test_advice_keeps_the_cluster_and_the_namespace(cluster: Any, tmp_path: Path, current: str, namespace: str) -> None:
    config = tmp_path / "config"
    config.write_text(cluster.ctl("config", "view", "--raw"))
    shell(f"ctl --kubeconfig {config} config set-context --current --namespace {current}")
    crash = ("--command", "--", "python3", "-c", LONG_CRASH)
    cluster.ctl("run", "deep", "-n", namespace, "--image=python:host", "--restart=Never", *crash)
    overview = f"ctl --kubeconfig {config} why -n {namespace}"
    until(lambda: "exited with code 1. Error in the log: Error: too deep" in shell(overview), "the error")
    next_step = shell(overview).partition("next steps: ")[2].splitlines()[0]
    assert shell(advice(next_step)[0]).startswith("Error: too deep")


@pytest.mark.parametrize(
    ("user", "action"),
    [
        ("system:serviceaccount:default:reader", "list pods"),
        ("system:serviceaccount:kube-public:reader", "list pods"),
        ("'Ann Lee'", "delete storageclasses"),
        ("bob", "delete storageclasses"),
        ("bob", "update deployments --subresource status"),
    ],
)
def test_a_denied_user_is_offered_a_role_that_helps(cluster: Any, user: str, action: str) -> None:
    question = f"ctl --state-dir {cluster.state_dir} why --as {user} --verb {action}"
    [command] = advice(question)
    assert "role=system:" not in command and "cluster-admin" not in command
    shell(command)
    until(lambda: " may not " not in shell(question), "the permission")


def test_advice_for_a_compose_service_works_in_another_directory(cluster: Any, tmp_path: Path) -> None:
    service = {"image": "python:host", "command": ["sh", "-c", "exit 0"], "restart": "always"}
    file = tmp_path / "other.yaml"
    file.write_text(json.dumps({"services": {"task": service}}))
    compose = ("compose", "-p", "named", "-f", str(file))
    question = f"ctl --state-dir {cluster.state_dir} why container/named-task-1"
    cluster.ctl(*compose, "up", "-d")
    try:
        [command] = until(lambda: [command for command in advice(question) if " compose " in command], "the advice")
        service |= {"command": ["python3", "-c", LONG_CRASH], "restart": "no"}
        file.write_text(json.dumps({"services": {"task": service}}))
        shell(command)
        until(lambda: "Error in the log: Error: too deep" in shell(question), "the new container's error")
    finally:
        cluster.ctl(*compose, "down")
