"""What a CI job does inside a container, on knarr with a single user ID and on dockerd."""

import os
import statistics
import subprocess
import zipfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench.processes import folder, need, need_root
from bench.report import Row, Section, Skip
from bench.section_docker import Daemon, in_turn, rows_beside_dockerd, start_dockerd
from bench.section_owners import ABOUT_PTRACE, start_with_one_id
from support.cache_lock import cache_lock
from support.releases import PROJECT
from versions.interpreters import Missing, bootstrap

NAME = "jobs"
PACKAGES = ("python3-pip", "libpython3.11-testsuite", "gcc", "libc6-dev", "make", "git")
LIBRARY = "usr/lib/python3.11"
LAYERS = 10
C_FILES = 60
C_SOURCE = """\
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
int show{0}(const char *text) {{ return printf("%d", atoi(text) + {0}); }}
"""
MAKEFILE = "CFLAGS = -O2 -fPIC\nlibrary.so: $(patsubst %.c,%.o,$(wildcard *.c))\n\t$(CC) -shared -o $@ $^\n"
WHEEL = "library-1-py3-none-any.whl"
WHEEL_METADATA = {
    "METADATA": "Metadata-Version: 2.1\nName: library\nVersion: 1\n",
    "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "RECORD": "",
}
MODULES = "asyncio, email.message, http.server, sqlite3, unittest, pip._internal.commands.install"
TESTS = " ".join(f"test.test_{name}" for name in ("csv", "dataclasses", "json", "tempfile", "zipimport"))
COPY = f"tar -cC /{LIBRARY} . | tar -x"


class Job(NamedTuple):
    """A shell command that is timed, and one that prepares its working directory. ``label`` follows "Time to"."""

    label: str
    command: str
    preparation: str = "true"


JOBS = (
    Job("install a wheel with `pip install`", f"pip install --quiet --no-index --target=site /inputs/{WHEEL}"),
    Job(
        "start Python and import large modules ten times", f"for _ in $(seq 10); do python3 -c 'import {MODULES}'; done"
    ),
    Job("run five of Python's own test modules", f"python3 -m unittest --quiet {TESTS}"),
    Job(f"compile {C_FILES} small C files, two at a time", "make --silent -j2", "cp /inputs/c/* ."),
    Job(
        "run a shell script that starts 900 programs",
        "for line in $(seq 300); do echo $line | sed s/0/1/ >file; cat file | wc -l; done",
    ),
    Job("copy Python's library with `tar`", COPY),
    # Git reads a file again on each run if it is as new as the index.
    Job(
        "run `git status` 20 times",
        "for _ in $(seq 20); do git status --short; done",
        f"{COPY}; sleep 1; git init; git add .",
    ),
    Job("search `/usr` three times with `find`", "for _ in 1 2 3; do find /usr -type f -size +1k; done"),
)
PLACES = {
    "in the container's own files": ("jobs:flat",),
    "in a volume": ("--volume=/work", "jobs:flat"),
    f"on an image with {LAYERS} layers": ("jobs:layered",),
}
"""The last arguments of ``docker run`` for each variant. Only the first variant has a row for each job."""


def run(rounds: int, seconds: float) -> Section:
    """Time every job on each engine. Raises Skip."""
    need_root()
    need("docker", "dockerd", "containerd", "runc", "iptables", "setpriv")
    root = _debian_root()
    rows: list[Row] = []
    with folder() as path, ExitStack() as stack:
        (path / "project").mkdir()
        daemons = [*start_with_one_id(stack, path), start_dockerd(stack, path / "docker", "--storage-driver=overlay2")]
        _create_images(root, path, daemons)
        for index, (place, arguments) in enumerate(PLACES.items()):
            times = {job: _time_rounds(daemons, job, arguments, rounds) for job in JOBS}
            for job in JOBS if index == 0 else ():
                rows += rows_beside_dockerd(f"Time to {job.label}", "s", times[job])
            means = {
                daemon: [*map(statistics.geometric_mean, zip(*(times[job][daemon] for job in JOBS), strict=True))]
                for daemon in daemons
            }
            rows += rows_beside_dockerd(f"Geometric mean of these times, {place}", "s", means)
    facts = (
        "knarr runs as a user without subordinate IDs, and dockerd as root with overlay2. Each figure is the time of a "
        "`docker exec` in a new Debian 12 container. The wheel contains the source of Python's library, and Git's "
        "repository contains that whole library. In the image with several layers, each layer adds a file to the "
        f"directories that the jobs read most. The engines take turns at going first. {ABOUT_PTRACE}"
    )
    return Section(NAME, "Everyday jobs with a single user ID", rows, facts=facts)


def _debian_root() -> Path:
    """Return a Debian root that has PACKAGES, and the jobs' files in /inputs. It is built once in ``.cache``."""
    root = PROJECT / ".cache" / "bench-jobs"
    with cache_lock(root):
        if not root.exists():
            try:
                bootstrap(root, "bookworm", *PACKAGES)
            except Missing as error:
                raise Skip(str(error)) from error
        _write_inputs(root)
    return root


def _write_inputs(root: Path) -> None:
    sources = root / "inputs/c"
    sources.mkdir(parents=True, exist_ok=True)
    (sources / "Makefile").write_text(MAKEFILE)
    for number in range(C_FILES):
        (sources / f"file{number}.c").write_text(C_SOURCE.format(number))
    with zipfile.ZipFile(root / "inputs" / WHEEL, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as wheel:
        for file in sorted((root / LIBRARY).rglob("*.py")):
            if not file.is_symlink():
                wheel.write(file, "library" / file.relative_to(root / LIBRARY))
        for name, text in WHEEL_METADATA.items():
            wheel.writestr(f"library-1.dist-info/{name}", text)


def _create_images(root: Path, path: Path, daemons: Sequence[Daemon]) -> None:
    """Give each daemon the images ``jobs:flat`` and ``jobs:layered``. Raises Skip."""
    archive = path / "debian.tar"
    excluded = ["--exclude=./dev/*", "--exclude=./var/cache/apt"]
    subprocess.run(["tar", "-cf", archive, "-C", root, "--numeric-owner", *excluded, "."], check=True)
    directories = f"/etc /usr/bin /usr/include /usr/lib /usr/lib/*-linux-gnu /{LIBRARY} /{LIBRARY}/*/"
    steps = (f"RUN for path in {directories}; do touch $path/layer{number}; done\n" for number in range(1, LAYERS))
    (path / "project/Dockerfile").write_text("FROM jobs:flat\n" + "".join(steps))
    for daemon in daemons:
        daemon.run("docker", "import", archive, "jobs:flat")
        daemon.run("docker", "build", "--quiet", "--network=none", "--tag=jobs:layered", ".")


def _time_rounds(
    daemons: Sequence[Daemon], job: Job, arguments: Sequence[str], rounds: int
) -> dict[Daemon, list[float]]:
    """Return the job's duration in seconds, for each engine and round."""
    times: dict[Daemon, list[float]] = {daemon: [] for daemon in daemons}
    for number in range(rounds):
        for daemon in in_turn(daemons, number):
            flags = ("--detach", "--name=job", "--pull=never", "--network=none", "--workdir=/work")
            daemon.run("docker", "run", *flags, *arguments, "sleep", "infinity")
            daemon.run("docker", "exec", "job", "sh", "-ec", job.preparation)
            os.sync()  # the writes of an earlier job must not compete with this one
            times[daemon].append(daemon.run("docker", "exec", "job", "sh", "-ec", job.command) / 1e3)
            daemon.run("docker", "rm", "--force", "--volumes", "job")
    return times
