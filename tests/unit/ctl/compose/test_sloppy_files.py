"""Files with unusual or sloppy values. The expected results are those of docker compose."""

import json

import pytest
from support.compose_files.comparison import run_ours
from support.compose_files.generator import generate

from knarr.ctl.lib.errors import CtlError


def app(fields):
    return f"services:\n  app: {{image: a, {fields}}}\n"


def test_the_content_of_an_extension_is_opaque(project):
    notes = {"volumes": [{"path": "/data"}], "ports": [{"a": 1}, {"a": 2}], "tags": ["a", "a"]}
    assert project(app(f"x-store: {json.dumps(notes)}")).services["app"]["x-store"] == notes


@pytest.mark.parametrize(
    ("command", "arguments", "operator"),
    [
        ("sleep 300 &", ["sleep", "300"], "&"),
        ("sleep 300 && echo hunter2", ["sleep", "300"], "&&"),
        ("sleep 300 > /tmp/log", ["sleep", "300"], ">"),
        ("serve 2>&1", ["serve"], ">&"),
        ("sh -c 'a && b';", ["sh", "-c", "a && b"], None),
        (r'echo "a\tb\d" $$(a | b) `c d`', ["echo", "a\tbd", "$(a | b)", "`c d`"], None),
    ],
)
def test_a_command_ends_at_an_operator_with_a_warning(project, warnings, command, arguments, operator):
    assert project(app(f"command: {json.dumps(command)}")).services["app"]["command"] == arguments
    expected = f"services.app.command: '{operator}' and everything after it is dropped"
    assert [expected in warning for warning in warnings] == ([True] if operator else [])
    assert "hunter2" not in str(warnings)


@pytest.mark.parametrize(
    "fields",
    ["user: 1000", "environment: null", "depends_on: {db: {}}", "cpus: 1, deploy: {resources: {limits: {cpus: 2}}}"],
)
def test_what_only_docker_compose_refuses_is_a_warning(project, warnings, fields):
    project(app(fields) + "  db: {image: a}")
    [warning] = warnings
    assert "services.app" in warning
    assert "Docker Compose refuses this" in warning


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ("command: echo (a)", "app.command: .* outside quotes"),
        ("scale: -1", "app.scale: -1 is negative"),
        ("ports: ['300.0.0.1:80:80']", "host_ip: .* not an IP address"),
        ("volumes: [{type: bind, target: /a}]", "needs a source"),
        ("volumes: ['C:\\data:/data']", "Windows path"),
        ("post_start: [{user: root}]", "needs a command"),
    ],
)
def test_what_cannot_work_is_refused(project, fields, error):
    with pytest.raises(CtlError, match=error):
        project(app(fields))


@pytest.mark.parametrize(("options", "is_read_only"), [("ro", True), ("rw,ro", True), ("ro,rw", False), ("z", False)])
def test_the_last_access_mode_of_a_mount_wins(project, options, is_read_only):
    [mount] = project(app(f"volumes: ['/a:/b:{options}']")).services["app"]["volumes"]
    assert mount.get("read_only", False) == is_read_only


def test_a_later_mount_replaces_one_whose_target_has_a_final_slash(project):
    first = app("volumes: [{type: bind, source: /old, target: /data/}]")
    [mount] = project(first, {"compose.override.yaml": app("volumes: ['/new:/data']")}).services["app"]["volumes"]
    assert mount["source"] == "/new"


def test_pwd_is_set_without_a_shell(project, tmp_path):
    [mount] = project(app("volumes: ['${PWD}/data:/data']")).services["app"]["volumes"]
    assert mount["source"] == f"{tmp_path}/shop/data"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["convert", "config --no-interpolate", "config --variables"])
def test_no_generated_project_ends_in_a_traceback(tmp_path, command):
    codes = set()
    for seed in range(40):
        case = generate(seed)
        case.write(tmp_path / str(seed))
        codes.add(run_ours(tmp_path / str(seed), command.split(), case.environment | {"HOME": str(tmp_path)}).code)
    assert codes == {0, 1}
