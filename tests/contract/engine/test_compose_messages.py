"""The engine's errors and warnings reach the user of ctl, with the name of the service or network that caused them."""

import base64
import json
import os
import subprocess
import sys

import pytest


def run_ctl(node, line, **options):
    ctl = [sys.executable, "-m", "knarr.ctl", f"--runtime-endpoint={node.endpoint}", f"--state-dir={node.state_dir}"]
    return subprocess.run([*ctl, *line.split()], stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)


@pytest.fixture
def compose(node, tmp_path):
    """``compose(line, text)`` runs a command line of ``ctl compose``, after it has written ``text`` to compose.yaml."""

    def run(line, text=None):
        if text:
            (tmp_path / "compose.yaml").write_text(text)
        return run_ctl(
            node, f"compose -p shop {line}", cwd=tmp_path, env={**os.environ, "DOCKER_CONFIG": str(tmp_path)}
        )

    return run


def web(fields):
    return f"services: {{web: {{image: busybox, pull_policy: never, {fields}}}}}\n"


@pytest.mark.parametrize(
    ("line", "text", "code", "message"),
    [
        ("up -d", web("command: no-such-program"), 1, 'error: service "web": '),
        ("run web", web("cap_add: [NONE]"), 1, 'error: service "web": '),
        ("run -p http web", web(""), 1, "invalid value for --publish"),
        ("create", web("") + "networks: {default: {ipam: {config: [subnet: a]}}}", 1, "error: network shop_default: "),
        ("create", web("command: a, mem_swappiness: 1"), 0, 'Warning: service "web": '),
        ("build", web("build: missing"), 1, 'error: service "web": '),
    ],
)
def test_a_message_names_its_cause(compose, line, text, code, message):
    result = compose(line, text)
    assert message in result.stderr
    assert result.returncode == code


def test_an_unsupported_key_is_refused_before_anything_is_created(compose, client):
    assert "does not support blkio_config" in compose("up -d", web("blkio_config: {weight: 300}")).stderr
    assert client.networks.list(names=["shop_default"]) == []


@pytest.mark.usefixtures("remove_added_images")
def test_images_are_built_pushed_and_pulled(compose, client, registry, tmp_path):
    image = f"{registry}/shop:1"
    services = {
        "absent": {"image": f"{registry}/absent:1", "depends_on": ["web"]},
        "web": {"image": image, "build": {"dockerfile_inline": "FROM scratch\nCOPY compose.yaml /"}},
    }
    assert (
        compose("build --progress plain --with-dependencies absent", json.dumps({"services": services})).returncode == 0
    )
    refused = compose("push -q")
    assert (refused.returncode, 'error: service "web": cannot push' in refused.stderr) == (1, True)
    login = {"auths": {registry: {"auth": base64.b64encode(b"me:pass:word").decode()}}}
    (tmp_path / "config.json").write_text(json.dumps(login))
    assert compose("push").returncode == 0
    client.images.remove(image)
    assert compose("pull --ignore-buildable --ignore-pull-failures").returncode == 0
    assert not client.images.list(image)
    failed = compose("pull -q --include-deps absent")
    assert (failed.returncode, failed.stderr.startswith('error: service "absent": cannot pull')) == (1, True)
    assert client.images.list(image)


def test_container_flags_reach_the_engine_and_its_warnings_reach_the_user(node, client):
    flags = ["--domainname=shop.test", "--annotation=a=b", "--device-cgroup-rule=c 1:3 r", "--runtime=runc"]
    node.ctl("container", "create", "--name=web", *flags, "busybox", "true")
    details = client.api.inspect_container("web")
    host = details["HostConfig"]
    assert (details["Config"]["Domainname"], host["Annotations"], host["DeviceCgroupRules"]) == (
        "shop.test",
        {"a": "b"},
        ["c 1:3 r"],
    )
    assert "WARNING: " in run_ctl(node, "container update --memory-reservation=64m web").stderr
