"""Docker's own clients on knarr's engine and on dockerd, with the same commands."""

import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from bench.processes import (
    PYTHON,
    folder,
    naming,
    need,
    need_root,
    network_namespace,
    process,
    pss_mib,
    version,
    wait_until,
)
from bench.report import Row, Section, Skip, by_round
from bench.section_pods import REST_S

NAME = "docker"
HELD, STEPS = 10, 5
SERVICE = "{image: base, command: [sleep, '600'], stop_signal: SIGKILL, ports: ['80'], volumes: ['data:/data']}"
PROJECT = "volumes: {data: {}}\nservices:\n" + "".join(f"  s{number}: {SERVICE}\n" for number in range(5))
DOCKERFILE = "FROM base\nCOPY changes /\n" + "".join(f"RUN echo {step} >/step{step}\n" for step in range(STEPS))


@dataclass(frozen=True)
class Daemon:
    """A daemon with its files below ``base``. ``word`` is in the command line of the process that serves the API.

    ``suffix`` ends the labels of this daemon's rows, if a section measures several of knarr's engines.
    """

    base: Path
    word: str
    suffix: str = ""

    def run(self, *words: str | Path, **variables: str) -> float:
        """Run a client command, discard its output, and return its duration in ms. Raises Skip."""
        env = {**os.environ, "DOCKER_HOST": f"unix://{self.base}/docker.sock", **variables}
        project = self.base.parent / "project"
        start = time.perf_counter()
        result = subprocess.run(
            words, env=env, cwd=project, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        )
        if result.returncode:
            raise Skip(f"{self.word}: {' '.join(map(str, words))}: {result.stderr.strip()}")
        return (time.perf_counter() - start) * 1e3

    def clear(self) -> None:
        """Remove all containers."""
        with suppress(Skip):
            self.run("sh", "-c", "docker ps -aq | xargs -r docker rm -f")


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    with folder() as path, ExitStack() as stack:
        daemons = start_engines(stack, path)
        project = path / "project"
        (project / "compose.yaml").write_text(PROJECT)
        (project / "Dockerfile").write_text(DOCKERFILE)
        memory = _memory(daemons)
        times = _times(daemons, project, rounds)
    facts = (
        f"The same `docker` {version('docker', '--version')} client calls knarr and dockerd in turn, so "
        "every figure includes the client's own time. dockerd runs with its default settings on containerd "
        f"{version('containerd', '--version')}. Each of the five Compose services has a published port and a "
        f"volume. The build copies a single file of a few bytes, and has {STEPS} RUN steps that each write one line. "
        "Its times therefore show the overhead of a build, and do not apply to large projects. "
        f"Memory is measured with {HELD} running containers, before any build."
    )
    return Section(NAME, "Docker's API", [*times, *memory], facts=facts)


def start_engines(stack: ExitStack, path: Path, *dockerd_flags: str) -> tuple[Daemon, Daemon]:
    """Start knarr's engine and dockerd, each with a BusyBox image named ``base``. Raises Skip.

    This also creates ``path / "project"``, which is the working directory of their clients.
    """
    need_root()
    need("docker", "dockerd", "containerd", "runc", "iptables", "busybox")
    for plugin in ("compose", "buildx"):
        if subprocess.run(["docker", plugin, "version"], capture_output=True).returncode:
            raise Skip(f"docker has no plugin {plugin}")
    (path / "project").mkdir()
    knarr = _start_ours(stack, path / "knarr")
    dockerd = start_dockerd(stack, path / "docker", *dockerd_flags)
    archive = path / "base.tar"
    ctl = [PYTHON, "-m", "knarr.ctl", f"--runtime-endpoint=unix://{knarr.base}/cri.sock", "image"]
    knarr.run(*ctl, "from-host", "busybox", "--tag", "base")
    knarr.run("docker", "save", "-o", archive, "base")
    dockerd.run("docker", "load", "-i", archive)
    return knarr, dockerd


def dockerd_name() -> str:
    return f"dockerd {version('dockerd', '--version')}"


def in_turn(daemons: Sequence[Daemon], number: int) -> list[Daemon]:
    """Return the order of the daemons in the round ``number``. They take turns at going first."""
    first = number % len(daemons)
    return [*daemons[first:], *daemons[:first]]


def rows_beside_dockerd(
    label: str, unit: str, figures: Mapping[Daemon, Sequence[float]], higher_is_better: bool = False, note: str = ""
) -> list[Row]:
    """Return a row for each of knarr's engines. The last entry of ``figures`` is that of dockerd."""
    *engines, dockerd = figures
    return [
        Row(label + engine.suffix, unit, figures[engine], figures[dockerd], dockerd_name(), higher_is_better, note)
        for engine in engines
    ]


def _start_ours(stack: ExitStack, base: Path) -> Daemon:
    command = [*stack.enter_context(network_namespace()), PYTHON, "-m", "knarr.cri_runtime", f"--root={base}/root"]
    command += [f"--state={base}/state", f"--listen=unix://{base}/cri.sock", f"--engine-dir={base}"]
    stack.callback(subprocess.run, [*command, "--teardown"], capture_output=True)
    return _start(stack, command, Daemon(base, "knarr.cri_runtime.engine"))


def start_dockerd(stack: ExitStack, base: Path, *flags: str) -> Daemon:
    command = [*stack.enter_context(network_namespace()), str(shutil.which("dockerd")), f"-Hunix://{base}/docker.sock"]
    command += [f"--data-root={base}/data", f"--exec-root={base}/exec", f"--pidfile={base}/pid", *flags]
    stack.callback(subprocess.run, ["umount", f"{base}/exec/netns/default"], capture_output=True)
    return _start(stack, command, Daemon(base, "dockerd -H"))


def _start(stack: ExitStack, command: list[str], daemon: Daemon) -> Daemon:
    daemon.base.mkdir()
    child = stack.enter_context(process(command, daemon.base / "log"))
    wait_until((daemon.base / "docker.sock").exists, daemon.word, child, daemon.base / "log")
    stack.callback(daemon.clear)
    return daemon


def _memory(daemons: tuple[Daemon, Daemon]) -> list[Row]:
    alone = []
    together = []
    for daemon in daemons:
        for number in range(HELD):
            daemon.run("docker", "run", "-d", "--name", f"held{number}", "base", "sleep", "3600")
    time.sleep(2)
    for daemon in daemons:
        sizes = {pid: (line, pss_mib(pid)) for pid, line in naming(daemon.base).items()}
        alone.append(sum(size for line, size in sizes.values() if daemon.word in line))
        together.append(sum(size for _, size in sizes.values()))
    figures = {
        "Memory used by the process that serves Docker's API": alone,
        "Memory used by all processes, including the runtime and the containers": together,
    }
    return [Row(label, "MiB", mib[:1], mib[1:], dockerd_name(), False) for label, mib in figures.items()]


def _times(daemons: tuple[Daemon, Daemon], project: Path, rounds: int) -> list[Row]:
    samples: dict[str, tuple[list[float], list[float]]] = {}
    changes = itertools.count()

    def measure(what: str, *words: str, **variables: str) -> None:
        for daemon, times in zip(daemons, samples.setdefault(what, ([], [])), strict=True):
            times.append(daemon.run("docker", *words, **variables))
            time.sleep(REST_S)

    for _ in range(rounds * 5):
        measure("Time for a command that does almost no work (`docker version`)", "version")
        measure("Time to run a container (`docker run --rm IMAGE true`)", "run", "--rm", "base", "true")
        measure("Time to run a command in a container (`docker exec CONTAINER true`)", "exec", "held0", "true")
    for _ in range(rounds):
        measure("Time to start five services (`docker compose up -d`)", "compose", "up", "-d")
        measure("Time to remove those services (`docker compose down -v`)", "compose", "down", "-v")
        for builder, is_buildkit in (("BuildKit", "1"), ("the legacy builder", "0")):
            (project / "changes").write_text(str(next(changes)))
            for cache in ("COPY and RUN steps not cached", "all steps cached"):
                label = f"Time for `docker build` with {builder}, {cache}"
                measure(label, "build", "-t", "built", ".", DOCKER_BUILDKIT=is_buildkit)
    peer = dockerd_name()
    return [
        Row(what, "ms", *(by_round(side, rounds) for side in sides), peer, False) for what, sides in samples.items()
    ]
