"""A Testcontainers suite with ``pytest --knarr-docker``, beside the same suite on a dockerd that is already running."""

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench.processes import PYTHON, folder, naming, need, need_root, network_namespace, pss_mib, version
from bench.report import Row, Section, Skip
from bench.section_docker import dockerd_name, start_dockerd
from bench.section_owners import ABOUT_PTRACE, ISOLATIONS

NAME = "suite"
USER = 54321
"""A user who has no subordinate IDs."""
SCOPES = {"session": "that share two containers", "function": "with a new container each"}
SUITE = """
import os
import subprocess
import sys

import pytest
from testcontainers.community.postgres import PostgresContainer
from testcontainers.community.redis import RedisContainer


@pytest.fixture(scope=os.environ["SCOPE"])
def redis():
    with RedisContainer("redis:bench") as container:
        yield container.get_client()


@pytest.fixture(scope=os.environ["SCOPE"])
def postgres():
    with PostgresContainer("postgres:bench", driver=None) as container:
        yield container.get_connection_url()


@pytest.mark.parametrize("number", range(5))
def test_redis(redis, number):
    redis.set("key", number)
    assert int(redis.get("key")) == number


@pytest.mark.parametrize("number", range(5))
def test_postgres(postgres, number):
    query = f"create table t{number} as select {number} as n; select n from t{number}"
    assert int(subprocess.check_output(["psql", "-qAtc", query, postgres])) == number
    if number == 4 and os.environ.get("PAUSE"):
        print("paused", flush=True)
        sys.stdin.readline()
"""
ENTRYPOINT = """set -e
chown postgres "$PGDATA"
echo "$POSTGRES_PASSWORD" >/tmp/password
gosu postgres initdb --username "$POSTGRES_USER" --pwfile /tmp/password
echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
echo "create database $POSTGRES_DB" | gosu postgres postgres --single postgres
exec gosu postgres postgres -h '*'
"""
POSTGRES = """FROM postgres:base
RUN echo postgres:x:999:999::/tmp:/bin/sh >>/etc/passwd && echo postgres:x:999: >>/etc/group \\
    && mkdir -p -m 1777 /var/run/postgresql /data
COPY entrypoint.sh /
ENV PATH={programs}:/usr/local/bin:/usr/sbin:/usr/bin:/bin PGDATA=/data LANG=C
VOLUME /data
ENTRYPOINT ["sh", "/entrypoint.sh"]
"""
REDIS = 'FROM redis:base\nENTRYPOINT ["redis-server", "--protected-mode", "no"]\n'


class Side(NamedTuple):
    """How to run the suite on one engine: what precedes pytest's command, pytest's flags, and the directory."""

    prefix: Sequence[str]
    flags: Sequence[str]
    home: Path


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("docker", "dockerd", "containerd", "runc", "iptables", "redis-server", "psql", "gosu", "setpriv")
    with folder() as path, ExitStack() as stack:
        path.chmod(0o755)
        host = stack.enter_context(network_namespace())
        sides = [_prepare_user(stack, host, path / isolation, isolation) for isolation in ISOLATIONS]
        first = sides[0]
        create_images(first.prefix, first.home)
        for side in sides[1:]:
            _ctl(side.prefix, side.home, "image", "load", f"--input={first.home}/images.tar")
            _ctl(side.prefix, side.home, "down")
        dockerd = start_dockerd(stack, path / "docker")
        (path / "project").mkdir()
        dockerd.run("docker", "load", "-i", first.home / "images.tar")
        root = ["nsenter", "-n", "-t", (dockerd.base / "pid").read_text(), "env"]
        root += [f"DOCKER_HOST=unix://{dockerd.base}/docker.sock", "TESTCONTAINERS_RYUK_DISABLED=true"]
        root += ["TESTCONTAINERS_HOST_OVERRIDE=127.0.0.1", "TESTCONTAINERS_CONNECTION_MODE=docker_host"]
        sides.append(Side(root, [], first.home))
        for side in sides:
            _time(_pytest(side, "SCOPE=session"), side.home)
        rows = []
        for scope, label in SCOPES.items():
            times = [[_time(_pytest(side, f"SCOPE={scope}"), side.home) for side in sides] for _ in range(rounds)]
            rows += _rows(f"Time for ten tests {label}", "s", times)
        sizes = [_memory(_pytest(side, "SCOPE=session", "PAUSE=1"), side.home, dockerd.base) for side in sides]
        rows += _rows("Memory used by the engine's processes", "MiB", [sizes])
    facts = (
        f"Five tests use Redis {version('redis-server', '--version')} and five use PostgreSQL "
        f"{version('psql', '--version')}, through testcontainers-python. The images are made from the host's programs, "
        "and all engines already have them. knarr runs as a user with a single ID, and its time includes starting the "
        "engine, whose files are removed afterwards. dockerd is already running, as root, and Ryuk is turned off. "
        "An unmeasured first run fills the page cache. Memory is measured while both containers run, and excludes "
        f"pytest and the databases. {ABOUT_PTRACE}"
    )
    return Section(NAME, "A test suite with Testcontainers", rows, facts=facts)


def _prepare_user(stack: ExitStack, host: Sequence[str], home: Path, isolation: str) -> Side:
    """Create a home directory with the suite. ``host`` is the command prefix that enters the user's network."""
    (home / "t").mkdir(parents=True)
    for directory in (home, home / "t"):
        os.chown(directory, USER, USER)
    (home / "test_suite.py").write_text(SUITE)
    user = [*host, "setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
    user += ["env", "-i", f"PATH={os.environ['PATH']}", f"HOME={home}", f"KNARR_ISOLATION={isolation}"]
    stack.callback(subprocess.run, [*user, PYTHON, "-m", "knarr.ctl", "down", "--purge"], capture_output=True)
    return Side(user, ["--knarr-docker"], home)


def _rows(label: str, unit: str, rounds: Sequence[Sequence[float]]) -> list[Row]:
    """Return a row for each of ISOLATIONS. Each round has a figure for each of them, followed by that of dockerd."""
    *ours, theirs = zip(*rounds, strict=True)
    return [
        Row(label + suffix, unit, figures, theirs, dockerd_name(), False)
        for suffix, figures in zip(ISOLATIONS.values(), ours, strict=True)
    ]


def _ctl(user: Sequence[str], home: Path, *words: str | Path) -> None:
    _time([*user, PYTHON, "-m", "knarr.ctl", *map(str, words)], home)


def create_images(user: Sequence[str], home: Path) -> None:
    """Give the user the images ``redis:bench`` and ``postgres:bench``, and save them in images.tar. Raises Skip."""
    servers = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    if not servers:
        raise Skip("Debian's postgresql is not installed")
    programs = servers[-1].parent

    def ctl(*words: str | Path, dockerfile: str = "") -> None:
        (home / "t/Dockerfile").write_text(dockerfile)
        _ctl(user, home, *words)

    (home / "t/entrypoint.sh").write_text(ENTRYPOINT)
    includes = [f"--include={path}" for path in (programs.parent, "/usr/share/postgresql", "/usr/share/zoneinfo")]
    tools = [*(programs / name for name in ("postgres", "initdb", "psql")), "gosu", "chown", "mkdir"]
    ctl("image", "from-host", *tools, *includes, "--tag=postgres:base")
    ctl("image", "build", "--tag=postgres:bench", "t", dockerfile=POSTGRES.format(programs=programs))
    ctl("image", "from-host", str(shutil.which("redis-server")), "--tag=redis:base")
    ctl("image", "build", "--tag=redis:bench", "t", dockerfile=REDIS)
    ctl("image", "save", "--output=images.tar", "redis:bench", "postgres:bench")
    ctl("down")


def _pytest(side: Side, *variables: str) -> list[str]:
    """Return a command that runs the suite, without the plugins that only knarr's own tests need."""
    pytest = [PYTHON, "-m", "pytest", "-qs", "-p", "knarr.pytest_plugin", "-p", "no:cacheprovider", "test_suite.py"]
    return [*side.prefix, *variables, "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", *pytest, *side.flags]


def _time(command: Sequence[str], home: Path) -> float:
    """Run a command, and return its duration in seconds. Raises Skip if it fails."""
    start = time.monotonic()
    result = subprocess.run(command, cwd=home, capture_output=True, text=True)
    if result.returncode:
        raise Skip(f"{shlex.join(command)}: {result.stdout[-2000:]}{result.stderr[-2000:]}")
    duration_s = time.monotonic() - start
    while _keepers(os.fspath(home)):  # the removal in the background must not slow down the next measurement
        time.sleep(0.05)
    return duration_s


def _keepers(word: str) -> list[str]:
    """Return the command lines of the processes that own a test run's engine, if they contain ``word``."""
    return [line for line in naming(Path("knarr.ctl.testkit.keeper")).values() if word in line]


def _memory(command: Sequence[str], home: Path, dockerd: Path) -> float:
    """Return the memory of the engine that a paused suite uses, without the programs in its containers."""
    with subprocess.Popen(command, cwd=home, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as suite:
        if not any("paused" in line for line in suite.stdout):
            raise Skip(f"{shlex.join(command)} has failed")
        keepers = _keepers(f'"owner": {suite.pid},')
        directory = Path(keepers[0].split()[4]) if keepers else dockerd
        own_namespace = Path("/proc/self/ns/pid").readlink()
        pids = [pid for pid in naming(directory) if Path(f"/proc/{pid}/ns/pid").readlink() == own_namespace]
        size = sum(map(pss_mib, pids))
        suite.communicate("\n")
    return size
