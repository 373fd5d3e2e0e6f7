"""On one engine, the built-in ``docker`` has the same standard output and exit codes as Docker's own client.

KNARR_TEST_COMMANDS=SEED:COUNT selects other sequences than the sample.
"""

import os
from contextlib import ExitStack, closing

import docker
import pytest
from support.command_sequences.generator import generate
from support.command_sequences.runner import Runner
from support.seeds import chosen_seed

from knarr.ctl.lib.real_programs import script_for

PLUGINS = os.environ.get("KNARR_TEST_PLUGINS", "/usr/libexec/docker/cli-plugins")
SEED, _, COUNT = os.environ.get("KNARR_TEST_COMMANDS", "").partition(":")
IMAGES = [
    "docker tag base app:1 && docker images --format '{{.Repository}}:{{.Tag}} {{.ID}}' | sort",
    "docker images -q app; docker images -q none; docker history -q base",
    "docker inspect -f '{{.Id}} {{.Name}}' bridge; docker inspect -f {{.RepoTags}} app:1 None",
    "docker image inspect none; docker image inspect -f {{.Os}} none app:1",
    "docker save -o saved.tar app:1 && docker rmi app:1 && docker load -i saved.tar",
    "docker rmi -f none; docker rmi none app:1",
    "docker ps --tree",
    "docker info | sed -n '/^Server:/,/^ Cgroup Version/p'; docker version -f '{{.Server.APIVersion}}'",
]
BUILDS_AND_REGISTRY = [
    "mkdir -p empty && echo 'FROM base' | docker build -t app:2 -f - empty",
    "docker buildx inspect | sed '/^Last Activity/d; /^Labels/Q'; docker buildx ls; docker context ls -q",
    "docker login -u me -p pass:word $REGISTRY",
    "docker tag base $REGISTRY/one && docker push -q $REGISTRY/one && docker push $REGISTRY/one",
    "docker rmi $REGISTRY/one && docker pull $REGISTRY/one && docker pull -q $REGISTRY/one:latest",
    "docker pull $REGISTRY/none",
    "docker manifest inspect --insecure $REGISTRY/one; docker manifest inspect --insecure $REGISTRY/none",
    "docker manifest create --insecure $REGISTRY/list:1 $REGISTRY/one",
    "docker manifest create --insecure $REGISTRY/list:1 $REGISTRY/one",
    "docker manifest annotate --arch arm --variant v7 $REGISTRY/list:1 $REGISTRY/one",
    "docker manifest inspect $REGISTRY/list:1",
    "docker manifest push --insecure --purge $REGISTRY/list:1 | tail -n 1",
    "docker manifest rm $REGISTRY/list:1",
    "docker manifest inspect --insecure $REGISTRY/list:1",
    "docker buildx imagetools inspect $REGISTRY/list:1; docker buildx imagetools inspect $REGISTRY/one",
    "docker buildx imagetools inspect --raw $REGISTRY/list:1",
    "docker buildx imagetools inspect --format '{{json .Manifest.Digest}}' $REGISTRY/list:1",
]
LONG_SAMPLE = generate(chosen_seed(2), 30)[1:]
CASES = [
    pytest.param("own", IMAGES, marks=pytest.mark.long),
    ("other", IMAGES),
    ("own", BUILDS_AND_REGISTRY),
    *(("own", case) for case in generate(2, 1)),
    *(pytest.param(kind, case, marks=pytest.mark.long) for kind in ("own", "other") for case in LONG_SAMPLE),
]
if SEED:
    CASES = [(kind, case) for kind in ("own", "other") for case in generate(int(SEED), int(COUNT))]


@pytest.fixture(scope="module")
def engine(make_node, tmp_path_factory, registry):
    """A node, and a runner for its engine."""
    with ExitStack() as stack:
        node = stack.enter_context(closing(make_node()))
        stack.callback(node.clear)
        with docker.APIClient(node.host) as api:
            busybox = b"".join(api.export(api.create_container("busybox", "true")))
        yield node, stack.enter_context(closing(Runner(node.host, tmp_path_factory.mktemp("files"), busybox)))


@pytest.mark.timeout(300)
@pytest.mark.needs("docker", "ps", f"{PLUGINS}/docker-buildx")
@pytest.mark.parametrize(("kind", "commands"), CASES)
def test_both_clients_have_the_same_output_and_exit_codes(engine, registry, tmp_path, kind, commands):
    """With the kind "other", the built-in client does not know the state directory, and has only Docker's API."""
    node, runner = engine
    commands = [command.replace("10.77.", "10.177.") for command in commands]  # another file uses that one on this host
    (tmp_path / "docker").write_bytes(script_for("docker", "setup", hands_over=False, variables={}))
    (tmp_path / "docker").chmod(0o755)
    (tmp_path / "real").mkdir()
    (tmp_path / "real/cli-plugins").symlink_to(PLUGINS)
    real = {"REGISTRY": registry, "DOCKER_CONFIG": str(tmp_path / "real")}
    built_in = {
        "REGISTRY": registry,
        "DOCKER_CONFIG": str(tmp_path / "built-in"),
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "KNARR_STATE_DIR": str(node.state_dir if kind == "own" else tmp_path / "unused"),
    }
    actual, expected = (runner.run(commands, variables)[:-1] for variables in (built_in, real))
    differences = [
        "\n".join([command, *(f"{facts['exit code']} {facts['stdout']} {facts['stderr']}" for facts in (ours, theirs))])
        for command, ours, theirs in zip(commands, actual, expected, strict=True)
        if any(ours[key] != theirs[key] for key in ("exit code", "stdout"))
    ]
    assert not differences, "\n".join([*differences, "in the sequence:", *commands])
    assert not (tmp_path / "unused").exists()
