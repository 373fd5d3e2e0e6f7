"""docker's ``config.json`` and variables apply to pulls, builds, containers and Compose."""

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.engine import own_socket

BUSYBOX = ("busybox", "busybox")
Configure = Callable[..., None]


@pytest.fixture
def configure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Configure:
    """Write these keys to ``config.json``."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return lambda **keys: (tmp_path / "config.json").write_text(json.dumps(keys))


def compose(node: Any, directory: Path, services: dict[str, Any], *words: str) -> str:
    (directory / "compose.yaml").write_text(json.dumps({"services": services}))
    return node.ctl("compose", "-p", "config", "-f", str(directory / "compose.yaml"), *words, input="")


def test_every_command_that_pulls_asks_the_credential_helper(
    node: Any, guarded_registry: str, configure: Configure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    helper = tmp_path / "docker-credential-test"
    image = f"{guarded_registry}/private"
    helper.write_text(
        f'#!/bin/sh\n[ "$(cat)" = {guarded_registry} ] && echo \'{{"Username":"bob","Secret":"secret"}}\''
    )
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{tmp_path}")
    configure(credsStore="test")
    node.ctl("image", "tag", "busybox", image)
    node.ctl("image", "push", image)
    (tmp_path / "Dockerfile").write_text(f"FROM {image}")
    for pull in (
        lambda: node.ctl("image", "pull", image),
        lambda: node.ctl("image", "build", str(tmp_path)),
        lambda: node.container("create", image),
        lambda: compose(node, tmp_path, {"a": {"image": image, "network_mode": "none"}}, "create"),
    ):
        node.ctl("image", "rm", "-f", image)
        pull()
        node.ctl("image", "inspect", image)
        node.clear()
    configure()
    assert node.run("image", "pull", image).returncode == 1
    node.ctl("image", "rm", "-f", image)


def test_builds_and_containers_get_the_proxies(node: Any, configure: Configure, tmp_path: Path) -> None:
    configure(proxies={"default": {"httpsProxy": "http://proxy.test:3128", "noProxy": "db"}})
    expected = {"HTTPS_PROXY=http://proxy.test:3128", "https_proxy=http://proxy.test:3128", "no_proxy=db"}
    (tmp_path / "Dockerfile").write_text('FROM busybox\nRUN ["busybox", "env"]')
    service = {"image": "busybox", "command": "busybox env", "network_mode": "none"}
    assert expected <= {*node.container("run", "--rm", *BUSYBOX, "env").split()}
    assert expected <= {*compose(node, tmp_path, {"a": service}, "run", "--rm", "-T", "a").split()}
    assert expected <= {*node.ctl("image", "build", "--no-cache", "-t", "proxied", str(tmp_path)).split()}
    assert "proxy.test" not in node.ctl("image", "inspect", "proxied")
    node.ctl("image", "rm", "proxied")


@pytest.mark.needs("docker")
def test_lists_have_the_configured_formats(node: Any, configure: Configure) -> None:
    node.container("run", "-d", "--name=box", "-v", "/data", *BUSYBOX, "sleep", "1000")
    formats = {"ps": "{{.Names}}", "stats": "{{.Name}}", "volumes": "{{.Driver}}", "networks": "{{.Name}}"}
    configure(imagesFormat="table {{.Tag}}", **{f"{kind}Format": f"<{form}>" for kind, form in formats.items()})
    for line in ("ps", "ps -q", "stats --no-stream", "volume ls", "volume ls -q", "network ls", "image ls busybox"):
        words = line.split()
        docker = ["docker", "-H", f"unix://{own_socket(node.endpoint, node.base / 'x')}", *words]
        actual = node.ctl(*words) if words[0] == "image" else node.container(*words)
        assert actual == subprocess.run(docker, capture_output=True, text=True, check=True).stdout, line
    assert node.container("ps", "--format", "{{.Image}}") == "busybox\n"


def test_a_damaged_file_does_not_prevent_a_list_but_a_prune(node: Any, configure: Configure, tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text("{")
    listed = node.run("container", "ps")
    pruned = node.run("container", "prune", "-f")
    assert (listed.returncode, pruned.returncode) == (0, 1) and "config.json" in listed.stderr


@pytest.mark.parametrize("text", ['{"auths": {},}', '{"proxies": 3}', None])
def test_an_unusable_file_causes_one_warning_as_in_docker(
    node: Any, configure: Configure, tmp_path: Path, text: str | None
) -> None:
    if text is None:
        (tmp_path / "config.json").mkdir()
    else:
        (tmp_path / "config.json").write_text(text)
    (tmp_path / "Dockerfile").write_text("FROM busybox")
    (tmp_path / "compose.yaml").write_text("services: {a: {image: busybox, network_mode: none}}")
    for words in (
        ("container", "run", "--rm", *BUSYBOX, "true"),
        ("image", "build", str(tmp_path)),
        ("compose", "-p", "config", "-f", str(tmp_path / "compose.yaml"), "create"),
    ):
        result = node.run(*words, input="")
        assert (result.returncode, result.stderr.count("config.json")) == (0, 1), result.stderr


def test_prune_filters_protect_objects(other_node: Any, configure: Configure, tmp_path: Path) -> None:
    node = other_node
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /")
    for name in ("kept", "used"):
        node.ctl("image", "build", "-t", name, "--label=keep", f"--label={name}", str(tmp_path))
    node.container("create", "--name=kept", "used", "true")
    node.container("volume", "create", "--label=keep", "kept")
    node.container("network", "create", "--label=keep", "kept")
    lists = [("image", "ls"), ("container", "ps", "-a"), ("container", "volume", "ls"), ("container", "network", "ls")]
    prunes = ["container prune", "image prune -a", "container volume prune -a", "container network prune"]
    configure(pruneFilters=["label!=keep"])
    for line in (*prunes, "container system prune -a --volumes"):
        node.ctl(*line.split(), "-f")
    assert all("kept" in node.ctl(*words) for words in lists)
    for line in prunes:
        node.ctl(*line.split(), "-f", "--filter=label=keep")
    assert not any("kept" in node.ctl(*words) for words in lists)


def test_the_configured_keys_detach(node: Any, terminal: Any, configure: Configure) -> None:
    configure(detachKeys="ctrl-a,x")
    for args in (("run", "-it", "--name=box", *BUSYBOX, "sh"), ("exec", "-it", "box", "busybox", "sh")):
        with terminal(*node.flags, "container", *args) as user:
            user.type(b"echo $((6 * 7))\r")
            user.read_until(b"42\r\n")
            user.type(b"\x01x")
            assert user.end() == 0


def test_the_default_platform_applies(node: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def architecture() -> str:
        return node.ctl("image", "inspect", "-f", "{{.Architecture}}", "foreign").strip()

    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /")
    monkeypatch.setenv("DOCKER_DEFAULT_PLATFORM", "linux/s390x")
    node.ctl("image", "build", "-t", "foreign", str(tmp_path))
    assert architecture() == "s390x"
    node.ctl("image", "build", "-t", "foreign", "--platform=linux/riscv64", str(tmp_path))
    assert architecture() == "riscv64"
    compose(node, tmp_path, {"a": {"image": "foreign", "build": "."}}, "build")
    assert architecture() == "s390x"
    assert "s390x" in node.run("container", "create", "--pull=never", "busybox").stderr
    node.ctl("image", "rm", "foreign")


def test_compose_links_services_on_the_default_bridge(node: Any, tmp_path: Path) -> None:
    common = {"image": "busybox", "network_mode": "bridge"}
    services = {"db": {**common, "command": "busybox sleep 1000"}, "web": {**common, "links": ["db:peer"]}}
    assert "peer" in compose(node, tmp_path, services, "run", "--rm", "-T", "web", "busybox", "cat", "/etc/hosts")


def test_compose_ignores_orphans_on_request(node: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    service = {"image": "busybox", "network_mode": "none"}
    compose(node, tmp_path, {"old": service}, "create")
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"new": service}}))
    create = ("compose", "-p", "config", "-f", str(tmp_path / "compose.yaml"), "create")
    assert "orphan" in node.run(*create, input="").stderr
    monkeypatch.setenv("COMPOSE_IGNORE_ORPHANS", "true")
    assert "orphan container" not in node.run(*create, input="").stderr
