"""The commands of the README's quick start and of the guides that continue it, on a host without a route outside."""

import os
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.manual_pages import Shell, check_page
from support.rootless_host import PROJECT, Computer

DOCS = PROJECT / "docs"
pytestmark = [
    pytest.mark.root,
    pytest.mark.serial,
    pytest.mark.timeout(600),
    pytest.mark.needs("newuidmap"),
]


@pytest.fixture(scope="module", params=["rootless", pytest.param("root", marks=pytest.mark.long)])
def shell(request: pytest.FixtureRequest) -> Iterator[Shell]:
    """A shell in which the quick start has run."""
    with Computer() as host:
        state_dir = host.home / ".local/share/knarr"
        prefix = host.as_user
        if request.param == "root":
            variables = [f"HOME={host.home}", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"]
            prefix = [
                "nsenter",
                "-t",
                str(host.pid),
                "-n",
                "-m",
                "env",
                "-i",
                *variables,
                f"KNARR_STATE_DIR={state_dir}",
            ]
        instance = Shell(host.home, state_dir, prefix)
        try:
            check_page(instance, PROJECT / "README.md")
            yield instance
        finally:
            instance.run(["ctl down --purge"])


def run(shell: Shell, *commands: str) -> list[str]:
    """The output of each command. All must succeed."""
    results = shell.run(list(commands))
    assert [code for code, _ in results] == [0] * len(commands), results
    return [output.strip() for _, output in results]


def require(*programs: str) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"needs {', '.join(missing)}")


@pytest.mark.parametrize(
    "name", ["ingress", "storage", "network-policies", pytest.param("autoscaling", marks=pytest.mark.long)]
)
def test_a_guide_does_what_it_shows(shell: Shell, name: str) -> None:
    check_page(shell, DOCS / f"run/{name}.md")


@pytest.mark.long
def test_helm_tilt_and_dev_containers(shell: Shell) -> None:
    require("docker", "helm", "kubectl", "tilt", "devcontainer")
    variables = ["DO_NOT_TRACK=1", f"TMPDIR={shell.directory}"]  # devcontainer leaves its cache there
    check_page(Shell(shell.directory, shell.state_dir, [*shell.prefix, *variables]), DOCS / "develop/tools.md")


@pytest.mark.long
def test_k9s_lists_the_pods(shell: Shell) -> None:
    require("k9s", "script")
    config = "mkdir -p .config/k9s; echo 'k9s: {skipLatestRevCheck: true}' > .config/k9s/config.yaml"
    k9s = "TERM=xterm timeout 20 script -qc 'stty cols 200 rows 40; k9s --splashless -c pods' /dev/null || true"
    assert "web-" in run(shell, config, k9s)[1]


def test_an_image_and_a_volume_move_from_another_engine(shell: Shell) -> None:
    """A second knarr engine stands in for Docker."""
    require("docker")
    other = "ctl --state-dir ~/other"
    write = "import os; open('/data/cargo', 'w').write('timber'); os.chown('/data/cargo', 33, 33)"
    read = "import os; print(open('/data/cargo').read(), os.stat('/data/cargo').st_uid)"
    docker = f'docker() {{ (eval "$({other} env)"; command docker "$@"); }}'
    try:
        run(
            shell,
            f"ctl image save kubia:v1 | {other} image load && {other} image tag kubia:v1 app:v1",
            f"{other} container run --name app -v data:/data --entrypoint python3 app:v1 -c {shlex.quote(write)}",
        )
        check_page(Shell(shell.directory, shell.state_dir, shell.prefix, docker), DOCS / "start/migrate.md")
        assert run(shell, f"ctl container exec app python3 -c {shlex.quote(read)}") == ["timber 33"]
    finally:
        shell.run([f"{other} down --purge"])
