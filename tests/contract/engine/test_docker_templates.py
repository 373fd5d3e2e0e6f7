"""Generated templates for ``--format`` print the same in ctl as in docker, when both read from our engine."""

import re
import shlex
import subprocess
from contextlib import closing

import pytest
from support import dockerd
from support.templates import cases
from support.templates.generator import DOCKER_GRAMMARS

from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.main import run

SETUP = (
    "network create --subnet 10.77.0.0/24 --label app=shop front",
    "volume create --label a.b/c=x,y data",
    "create --name job docker.io/library/busybox:latest true",
    "commit -c 'LABEL app=shop' -c 'EXPOSE 90' -c 'ENV A=<1>' job team/app:1",
    "run -d --name web --network front -l a.b/c=x,y -v data:/data -v /anonymous -p 127.0.0.1:8080:80 --expose 70-72 "
    "-p 127.0.0.1:53:53/udp --tmpfs /tmp -m 64m --cpus 0.5 --cap-add NET_ADMIN --ulimit nofile=512:1024 "
    "--device /dev/zero:/dev/other --health-cmd true --health-interval 24h team/app:1 sh -c 'true && exec sleep 86400'",
)
COMMANDS = {
    "container inspect": ("container inspect", "web job"),
    "image inspect": ("image inspect", "team/app:1 busybox"),
    "network inspect": ("container network inspect", "front"),
    "volume inspect": ("container volume inspect", "data"),
    "ps": ("container ps", "--all"),
    "images": ("image ls", "team/app"),
    "network ls": ("container network ls", "--filter=name=front"),
    "volume ls": ("container volume ls", ""),
}
"""For each command of docker, the command of ctl and the arguments of both."""
IDIOMS = [
    ("container inspect", "{{range.NetworkSettings.Networks}}{{.IPAddress}}{{end}}{{if.State.Running}}up{{end}}"),
    ("container inspect", "{{.ID}} {{.Mounts}} {{.HostConfig.RestartPolicy}} {{.Config.ExposedPorts}}"),
    ("container inspect", "{{.Id}} {{.Mounts}} {{.HostConfig.CapAdd}}"),
    ("image inspect", '{{index .Config.ExposedPorts "80/tcp"}}'),
    ("volume inspect", "json"),
    ("ps", r'table {{upper .Names}}\t{{.Image}}\t{{.Ports}}\t{{.Mounts}}\t{{.Label "a.b/c"}}'),
]
AGE = r"(Less than a|About an?|\d+) (second|minute|hour)s?"


@pytest.fixture(scope="module")
def engine(make_node):
    version = subprocess.run(["docker", "--version"], capture_output=True, text=True).stdout
    if not version.startswith("Docker version 28."):
        pytest.skip(f"the templates are those of docker 28, not of {version.strip()}")
    with dockerd.private_host() as host_pid, closing(make_node(prefix=dockerd.enter(host_pid))) as node:
        for line in SETUP:
            subprocess.run(["docker", f"--host={node.host}", *shlex.split(line)], check=True)
        yield node
        node.clear()


def without_ages(output: str) -> str:
    """Remove the ages, which can change between two commands, and the column widths that depend on them."""
    return re.sub(" +", " ", re.sub(AGE, "AGE", output)) if re.search(AGE, output) else output


@pytest.mark.needs("docker")
@pytest.mark.parametrize(("command", "template"), cases.select(DOCKER_GRAMMARS, IDIOMS))
def test_ctl_prints_the_same_as_docker(engine, command, template, capsys, record_property):
    ctl_command, names = COMMANDS[command]
    arguments = [f"--format={template}", *names.split()]
    result = subprocess.run(["docker", f"--host={engine.host}", *command.split(), *arguments], capture_output=True)
    expected = None if result.returncode else without_ages(result.stdout.decode(errors="replace"))
    target = [f"--runtime-endpoint={engine.endpoint}", f"--state-dir={engine.state_dir}"]
    try:
        run([*target, *ctl_command.split(), *arguments])
        actual = without_ages(capsys.readouterr().out)
    except (CtlError, Failure) as err:
        assert "template: " in f"{err} {capsys.readouterr().err}"
        actual = None
    comparison = cases.Comparison(command, template, actual, expected, result.stderr.decode(errors="replace"))
    record_property("comparison", comparison._asdict())
    assert comparison.verdict(), comparison
