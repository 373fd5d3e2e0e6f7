"""Each command that an error suggests for a project's files makes that error disappear.

``tests/e2e/test_dev_suggestions.py`` has the errors that depend on the cluster.
"""

import json
import re
import shlex
import subprocess

import pytest
from support import preloaded
from support.dev_plans import pod, write

COMPOSE = "services: {web: {image: redis}}"
SKAFFOLD = {"apiVersion": "skaffold/v3", "profiles": [{"name": "x", "manifests": {"rawYaml": ["x/a.yaml"]}}]}


def chart(directory, image="redis"):
    definition = json.dumps({"apiVersion": "v2", "name": directory[-1], "version": "1.0.0"})
    return {f"{directory}/Chart.yaml": definition, f"{directory}/templates/a.yaml": pod(directory[-1], image)}


CASES = {
    "several applications": ("", {"docker/a.yml": COMPOSE, "docker/b.yml": COMPOSE}),
    "subdirectories": (
        "",
        {"a/k8s/a.yaml": pod("a"), "a/Dockerfile": "", "b/k8s/a.yaml": pod("a"), "b/Dockerfile": ""},
    ),
    "no Skaffold profile": (
        "-f ops.yaml",
        {"ops.yaml": json.dumps(SKAFFOLD | {"kind": "Config"}), "x/a.yaml": pod("redis")},
    ),
    "several images": ("-f ops", {"ops/a.yaml": pod("a", "x", "y"), "Dockerfile": "", "compose.yaml": COMPOSE}),
    "placeholder": ("-f ops", {"ops/a.yaml": pod("a", "<IMAGE>"), "x/Dockerfile": "", "y/Dockerfile": ""}),
    "invalid manifest": ("", {"k8s/a.yaml": pod("a").replace("Pod", "Pd"), "ops/a.yaml": pod("a")}),
    "env example": ("", {"compose.yaml": "services: {a: {image: a, env_file: my a.env}}", "my a.env.example": ""}),
    "env file": ("", {"compose.yaml": "services: {a: {image: a, env_file: config/a.env}}"}),
}
CHART_CASES = {
    "several charts": ("", chart("charts/a") | chart("charts/b")),
    "no values": (
        "-f x/a",
        chart("x/a", "{{ .Values.a.b }}") | chart("x/b") | {"x/a/values-dev.yaml": "a: {b: redis}"},
    ),
}


def dry_run(command, directory):
    prefix, _, arguments = command.partition("ctl dev")
    if prefix:
        directory /= shlex.split(prefix)[1]
    words = shlex.split(arguments, comments=True)
    return preloaded.run(["knarr.ctl", "dev", *words, "--dry-run", "-o", "json"], cwd=directory)


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", [*CASES, *(pytest.param(name, marks=pytest.mark.needs("helm")) for name in CHART_CASES)]
)
def test_each_suggested_command_leads_to_a_plan_for_the_same_namespace(tmp_path, monkeypatch, case):
    flags, files = (CASES | CHART_CASES)[case]
    monkeypatch.chdir(tmp_path)
    write(files)
    typed = f"ctl dev -n mine {flags}"
    failed = dry_run(typed, tmp_path)
    commands = re.findall(r"(?:^ +|[Rr]un: )((?:ctl|cd|cp|touch|mkdir) .*)", failed.stderr, re.MULTILINE)
    assert failed.returncode and commands, failed.stderr
    for command in commands:
        if "ctl dev" not in command:
            subprocess.run(["sh", "-c", command], check=True)
        result = dry_run(command if "ctl dev" in command else typed, tmp_path)
        assert result.returncode == 0, f"{command}\n{result.stderr}"
        plan = json.loads(result.stdout)
        if plan["runsOn"] == "engine":  # only objects have a namespace
            assert "ctl dev" not in command or "-n mine" in command
        else:
            assert {item["namespace"] for item in plan["deploy"]} == {"mine"}, command
