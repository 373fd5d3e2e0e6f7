"""The program ``docker``: its tree, its choice of an engine, its contexts and builders, and its usage errors."""

import json
import os
import socket
from pathlib import Path

import pytest

from knarr.ctl.docker import tree
from knarr.ctl.docker.program import DOCKER, DOCKER_COMPOSE
from knarr.ctl.docker.selection import DockerContext
from knarr.ctl.lib import defaults
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.main import exit_code_of


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path), "KNARR_STATE_DIR": str(tmp_path / "state")})
    return tmp_path


@pytest.fixture
def docker(capsys):
    """Run a command line, check its exit code, and return its stdout, or its stderr if it fails."""

    def run(line: str, code: int = 0, program=DOCKER) -> str:
        variables = dict(os.environ)
        result = exit_code_of(line.split(), program=program)
        os.environ.clear()
        os.environ.update(variables)
        out, err = capsys.readouterr()
        assert result == code, err
        return (err if code else out).strip()

    return run


def selected(**flags) -> DockerContext:
    context = DockerContext(**flags)
    context.select_engine()
    return context


def paths_of(group: Group, path=()):
    for name in group.commands:
        command = group.find(name)
        yield from paths_of(command, (*path, name)) if isinstance(command, Group) else [(*path, name)]


def test_every_command_has_a_help_page_without_the_examples_of_ctl():
    for path in paths_of(tree.docker):
        page = DOCKER.help_of(path)
        assert page.startswith(f"Usage: docker {' '.join(path)}")
        assert "Examples:" not in page


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [("run", "container run"), ("rm", "container rm"), ("rmi", "image rm"), ("buildx build", "image build")],
)
def test_ctl_has_other_entrances_to_the_same_commands(theirs, ours):
    def find(group, line):
        for name in line.split():
            group = group.find(name)
        return group

    assert find(tree.docker, theirs) is find(
        Group("", {"container": tree.ctl_container, "image": tree.ctl_image}), ours
    )


@pytest.mark.parametrize(
    ("host", "state_dir", "other"),
    [
        ("", "/cluster", ""),
        ("unix:///t/docker.sock", "/t/state", ""),
        ("unix:///cluster/run/docker.sock", "/cluster", ""),
        (f"unix://{defaults.RUN_DIR}/docker.sock", defaults.STATE_DIR, ""),
        ("unix:///unknown/run/docker.sock", "/cluster", "/unknown/run/docker.sock"),
        ("tcp://127.0.0.1:1", "/cluster", "tcp://127.0.0.1:1"),
    ],
)
def test_the_docker_command_never_guesses_an_engine(host, state_dir, other):
    os.environ |= {"DOCKER_HOST": host, "KNARR_STATE_DIR": "/cluster", defaults.TEST_ENGINE_VARIABLE: "/t/state"}
    context = selected()
    assert (context.state_dir, context.other_engine) == (Path(state_dir), other)


def test_a_link_to_the_socket_of_a_stopped_engine_selects_its_state_directory(home):
    (home / "second").mkdir()
    (home / "second/up.json").touch()
    (home / "link").symlink_to(home / "second/run/docker.sock")
    context = selected(host_flag=f"unix://{home}/link")
    assert (context.state_dir, context.other_engine) == (home / "second", "")


def test_another_engine_never_gets_the_work_of_the_own_runtime(home):
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(home / "s"))
        listener.listen()
        context = selected(host_flag=f"unix://{home}/s")
        assert context.listening_engine_socket() == str(home / "s")
        assert not context.is_own_runtime(context.runtime_endpoint)
        with pytest.raises(CtlError, match="install Docker's own client"):
            context.ensure_runtime()


@pytest.mark.parametrize("command", ["ps", "images", "rmi box", "compose -p a down", "system prune -f"])
@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ("-H unix://HOME/none", "Cannot connect to the Docker daemon at unix://"),
        ("-H ssh://name.invalid", "install Docker's own client"),
        ("--tlsverify -H tcp://name.invalid", "install Docker's own client"),
        ("--context none", 'context "none": context not found'),
        ("-c default -H unix://HOME/none", "cannot specify both"),
    ],
)
def test_an_unusable_engine_is_an_error(docker, home, flags, text, command):
    assert text in docker(f"{flags.replace('HOME', str(home))} {command}", 1)
    assert not (home / "state").exists()


def test_a_context_with_certificates_is_never_used_without_tls(docker):
    docker("context create far --docker host=tcp://name.invalid")
    Path(docker("context inspect far -f {{.Storage.TLSPath}}")).mkdir(parents=True)
    assert "with TLS" in docker("-c far ps", 1)


def test_flags_come_before_variables_and_variables_before_the_stored_context(docker):
    for name in ("stored", "variable", "flag"):
        docker(f"context create {name} --docker host=unix:///{name}")
    docker("context use stored")
    host = "context inspect --format {{.Endpoints.docker.Host}}"
    assert docker(host) == "unix:///stored"
    os.environ["DOCKER_CONTEXT"] = "variable"
    assert docker(host) == "unix:///variable"
    os.environ["DOCKER_HOST"] = "unix:///host"
    assert docker(host) == docker(f"--context default {host}") == "unix:///host"
    assert docker(f"-H=unix:///given {host}") == "unix:///given"
    assert docker(f"-l error --context flag {host}") == "unix:///flag"


def test_contexts_are_stored_in_the_config_directory(docker, home):
    assert docker("context show") == docker("context ls -q") == docker("context ls --format {{.Name}}") == "default"
    assert json.loads(docker("context ls --format json"))["DockerEndpoint"] == f"unix://{home}/state/run/docker.sock"
    config = f"--config {home}/other context"
    docker(f"{config} create one")
    docker(f"{config} use one")
    assert "already exists" in docker(f"{config} create one", 1)
    assert docker(f"{config} ls").splitlines()[2].startswith("one *")
    assert docker("context ls -q") == "default"
    assert "is in use" in docker(f"{config} rm one", 1)
    docker(f"{config} rm -f one")
    assert docker(f"{config} show") == docker(f"{config} ls -q") == "default"


def test_a_builder_exists_from_create_until_rm(docker):
    assert docker("buildx create --name multi --use") == "multi"
    assert "existing instance" in docker("buildx create --name multi", 1)
    docker("buildx use default")
    docker("buildx use multi")
    docker("buildx rm")
    assert 'no builder "multi"' in docker("buildx use multi", 1)
    assert "cannot be removed" in docker("buildx rm", 1)
    assert "invalid name" in docker("buildx create --name ../x", 1)
    assert "install Docker's own client" in docker("buildx create --driver kubernetes", 1)


@pytest.mark.parametrize(
    ("line", "code", "first"),
    [
        ("swarm init", 1, "docker: unknown command: docker swarm"),
        ("buildx bake", 1, "docker: unknown command: docker buildx bake"),
        ("compose publish", 1, "docker: unknown command: docker compose publish"),
        ("ps --tree", 125, "unknown flag: --tree"),
        ("ps -H x", 125, "unknown flag: -H"),
        ("run --oom-kill-disable box", 125, "unknown flag: --oom-kill-disable (use --oom-score-adj)"),
    ],
)
def test_what_is_missing_names_the_real_program(docker, line, code, first):
    lines = docker(line, code).splitlines()
    assert lines[0] == first
    assert "docker-ce-cli" in lines[1]
    assert "ctl" not in "".join(lines)


def test_the_versions_are_those_of_the_imitated_programs(docker):
    assert docker("--version").startswith("Docker version 29.8.0+knarr, build ")
    assert docker("buildx version").startswith("github.com/docker/buildx v0.34.1+knarr ")
    assert docker("--version", program=DOCKER_COMPOSE) == docker("compose version")
