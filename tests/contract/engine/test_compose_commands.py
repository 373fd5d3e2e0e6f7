"""Compose's commands for existing containers print what the real plugin prints, and exit alike, on one engine."""

import re
import sys

import pytest
from contract.engine import test_compose
from support.compose_files.comparison import COMPOSE

from knarr.containers.docker_versions import COMPOSE_VERSION

pytestmark = pytest.mark.needs(str(COMPOSE))

BUILT_IN = [sys.executable, "-c", "from knarr.ctl.main import main; main('docker-compose')"]
FILE = """
x-common: &common {image: busybox, pull_policy: never, stop_signal: SIGKILL, network_mode: none}
services:
  web: {<<: *common, command: sleep 600, scale: 2, volumes: [files:/files]}
  db: {<<: *common, command: sleep 601, volumes: [rows:/rows]}
  job: {<<: *common, command: sh -c 'exit 3'}
  slow: {<<: *common, command: sh -c 'sleep 1; exit 5', profiles: [slow]}
  echo: {<<: *common, command: sh -c 'read line; echo got $$line; exit 4', stdin_open: true}
volumes: {files: , rows: }
"""
IN_EACH = "for i in 1 2; do compose exec -T --index $i web sh -c 'ls /tmp; rm -f /tmp/*'; echo .; done"
WAIT = 'until compose up -d slow; out=$(compose wait %s slow); code=$?; [ "$out" ]; do :; done; echo ${out#* * } $code'
"""The plugin fails if the container has exited before the wait begins, so it is started again in that case."""
UNTIL = "--since $SINCE --until $UNTIL job || true"
"""With --until, the plugin reports the end of the stream as an error."""
QUICK = [
    "compose images",
    "compose volumes",
    "compose top web db",
    "compose stats --no-stream --format '{{.Name}}' web | sort",
    f"compose events --json {UNTIL}",
    f"compose cp compose.yaml web:/tmp/ && {IN_EACH}",
    "compose up -d echo; mkfifo in; exec 3<>in; rm in; echo this >&3; compose attach echo <&3",
    WAIT % "",
]
OTHERS = [
    *(f"compose images {rest}" for rest in ("-q", "job", "missing", "--format json db", "--format json missing")),
    *(f"compose volumes {rest}" for rest in ("-q", "db", "job", "missing", "--format json", "--format {{.Name}}")),
    *(f"compose top {rest}" for rest in ("job", "missing")),
    *(f"compose wait {rest}" for rest in ("", "missing")),
    *(f"compose attach {rest}" for rest in ("job", "missing", "--index 3 web")),
    *(f"compose cp {rest}" for rest in ("a b", "web:/a db:/b", "missing:/a .", "web:/missing .", "missing web:/")),
    *(f"cd / && compose -p sample-commands {rest}" for rest in ("volumes", "images", "top db")),
    f"compose events {UNTIL}",
    "compose stats --no-stream --format '{{.Name}}' --all | sort",
    f"compose cp --index 2 compose.yaml web:/tmp/b && {IN_EACH}",
    "compose cp --index 2 web:/etc/hostname name && cat name && rm name",
    "compose cp job:/etc/hostname - | tar t",
    f"tar c compose.yaml | compose cp --index 1 - web:/tmp && {IN_EACH}",
    f"export COMPOSE_PROJECT_NAME=other; compose up -d db; {WAIT % '--down-project'}; compose ps -aq",
]


def normalized(text: str) -> str:
    """Remove what changes between two runs: ages, CPU shares, and the order of an event's attributes."""
    text = re.sub(r"(\d+|About an?|Less than a) \w+ ago", "AGE", text)
    text = re.sub(r"\((.*=.*)\)", lambda match: str(sorted(match[1].split(", "))), text)
    return re.sub(r" \d+ +(\d\d:\d\d \S*)", r" \1", text)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("lines", [QUICK, pytest.param(OTHERS, marks=pytest.mark.long)], ids=["quick", "others"])
def test_both_clients_print_the_same(node, client, tmp_path, monkeypatch, lines):
    monkeypatch.setitem(test_compose.PROJECTS, "commands", f"-- compose.yaml\n{FILE}")
    ours, theirs = (test_compose.Shell(tmp_path, "commands", words, node.host) for words in (BUILT_IN, [str(COMPOSE)]))
    start = "date +%s.%N; compose up -d; compose wait job >/dev/null; date +%s.%N"
    since, until = ours.run(start).stdout.split()
    try:
        differences = {}
        for line in lines:
            results = [shell.run(f"SINCE={since} UNTIL={until}; {line}") for shell in (ours, theirs)]
            outcomes = [(result.returncode, normalized(result.stdout)) for result in results]
            if outcomes[0] != outcomes[1]:
                differences[line] = outcomes
        assert not differences
        assert ours.run("compose wait job").returncode == 3
    finally:
        ours.run("compose --profile slow down --volumes; compose -p other down --volumes")
    assert test_compose.leftover_resources(client) == []


def test_the_version_has_the_format_of_the_real_plugin(tmp_path):
    number = COMPOSE_VERSION
    assert re.fullmatch(r"\d+\.\d+\.\d+\+knarr", number)
    shell = test_compose.Shell(tmp_path, "web", BUILT_IN, f"unix://{tmp_path}/none.sock")
    shell.expect("compose version --short", f"{number}\n")
    shell.expect("compose version --format json", f'{{"version":"v{number}"}}\n')
    shell.expect("compose --version", f"Docker Compose version v{number}\n")
