"""The hints for a misplaced flag, a mistyped image, and a pod command that names a Docker container."""

from types import SimpleNamespace

import pytest

from knarr.containers.image_names import similar_image
from knarr.ctl.client.engine.hints import container_command, misplaced_flag
from knarr.ctl.docker.container.run import run


@pytest.mark.parametrize(
    ("words", "error", "flag"),
    [
        ("--rm", 'exec: "--rm": executable file not found in $PATH', "--rm"),
        ("-it sh", 'exec: "-it": executable file not found in $PATH', "-it"),
        ("-p 80:80", "/entrypoint.sh: 47: exec: illegal option -p", "-p"),
        ("-e A=1", "postgres: invalid option -- 'e'", "-e"),
        ("sleep 1 --name=x", "sleep: invalid number '--name=x'", "--name"),
        ("--port=80", "unknown flag: --port", ""),
        ("ls -e", "ls: invalid option -- 'e'", ""),
        ("-d /nope", "ls: /nope: No such file or directory", ""),
        ("--user ann", "running with --user ann\nunknown database", ""),
        ("--rm --rmi", "unknown flag: --rmi", ""),
        ("- --", "unknown flag: -", ""),
    ],
)
def test_a_flag_after_the_image_gets_a_hint_only_if_it_was_rejected(words: str, error: str, flag: str) -> None:
    assert misplaced_flag(run, words.split(), "image", error).removeprefix("Hint: ").partition(" ")[0] == flag


@pytest.mark.parametrize(
    ("name", "similar"),
    [
        ("shpo:1", "shop:1"),
        ("shops:2", "shop:2"),
        ("quay.io/team/wab", "quay.io/team/web:latest"),
        ("shop:1", ""),
        ("quay.io/team/api", ""),
        ("db:1", ""),
        ("shop@sha256:00", ""),
    ],
)
def test_a_similar_image(name: str, similar: str) -> None:
    existing = ["docker.io/library/shop:1", "shop:2", "quay.io/team/web:latest", "shop@sha256:11"]
    assert similar_image(name, existing) == similar


@pytest.mark.parametrize(
    ("verb", "words", "expected"),
    [
        ("logs", "shop-db-1", "ctl container logs shop-db-1"),
        ("exec", "container/db ls /", "ctl container exec shop-db-1 ls /"),
        ("cp", "db db:/tmp", "ctl container cp db shop-db-1:/tmp"),
        ("exec", "web db", ""),
        ("logs", "ab", ""),
    ],
)
def test_a_pod_command_that_names_a_container(verb: str, words: str, expected: str) -> None:
    container = {"Id": "ab" * 32, "Names": ["/shop-db-1"], "Labels": {"com.docker.compose.service": "db"}}
    client = SimpleNamespace(list_containers=lambda **_: [container])
    assert container_command(client, verb, [], words.split()) == expected
