"""Docker's commands with inputs as large as those of real work, on knarr's engine and on dockerd."""

import os
import random
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench.processes import folder, version
from bench.report import Row, Section, median, quantity
from bench.section_docker import Daemon, in_turn, rows_beside_dockerd, start_engines
from bench.section_images import SETTLE_S

NAME = "sizes"
FILES = int(os.environ.get("KNARR_BENCH_FILES", "20000"))
FILES_PER_DIRECTORY = 8
DIRECTORIES_PER_PACKAGE = 5
MEAN_FILE_BYTES = 4500
VOCABULARY_SIZE = 2000
"""The files repeat this many different words, so that they can be compressed, as source code can."""
WORD_BYTES = 9
"""The length of a word, including the space after it."""

ONE_STAGE = """\
FROM base
COPY . /app
"""
TWO_STAGES = """\
FROM base AS builder
COPY packages /packages
RUN cp -r /packages /node_modules
COPY index.js /
RUN cp /index.js /bundle.js

FROM base
COPY --from=builder /node_modules /app/node_modules
COPY --from=builder /bundle.js /app/
"""
BUILD_ONE_STAGE = "docker build --quiet --file one-stage.Dockerfile --tag one-stage ."
BUILD_TWO_STAGES = "docker build --quiet --file two-stages.Dockerfile --tag two-stages ."


class Step(NamedTuple):
    """A shell script to time in the project's directory, and the label of its row."""

    label: str
    script: str
    follows_edit: bool = False


FIRST_BUILD = Step(f"Time for the first build of {FILES:,} files with `COPY . /app`", BUILD_ONE_STAGE)
STEPS = (
    FIRST_BUILD,
    Step("Time to repeat the `COPY . /app` build without a change", BUILD_ONE_STAGE),
    Step("Time to repeat the `COPY . /app` build after editing one file", BUILD_ONE_STAGE, follows_edit=True),
    Step(f"Time for the first two-stage build of {FILES:,} files", BUILD_TWO_STAGES),
    Step(
        f"Time to repeat the two-stage build of {FILES:,} files after editing one", BUILD_TWO_STAGES, follows_edit=True
    ),
    Step(
        "Time to run a container whose new volume is filled with the image's dependencies",
        "docker run --rm --volume /app/node_modules two-stages true",
    ),
    Step(
        "Time to create a container, read the project from it with `docker cp`, and remove it",
        "docker create --name app two-stages true; docker cp app:/app -; docker rm app",
    ),
    Step("Time to export the two-stage image with `docker save`", "docker save two-stages"),
    Step("Time to run a container that prints a million lines", "docker run --name counter base seq 1000000"),
    Step("Time to read those lines with `docker logs`", "docker logs counter"),
    Step(
        "Time to skip those lines with `docker logs --since`, and remove the container",
        "docker logs --since 0s counter; docker rm counter",
    ),
    Step(
        "Time to send 200 MB to a container's standard input",
        "head --bytes 200MB /dev/zero | docker run --rm --interactive base wc -c",
    ),
    Step(
        "Time to remove the images and the build cache",
        "docker image rm one-stage two-stages; docker image prune --force; docker builder prune --all --force",
    ),
)
"""The steps of a round. Their order matters, because they use the images and containers of earlier steps."""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    with folder() as path, ExitStack() as stack:
        rows = time_steps(start_engines(stack, path, "--storage-driver=overlay2"), path, rounds)
    return Section(NAME, "Docker at realistic sizes", rows, facts=_describe_method())


def time_steps(daemons: Sequence[Daemon], path: Path, rounds: int) -> list[Row]:
    """Time every step on each daemon, with a new project below ``path`` in each round. Raises Skip.

    The last daemon is dockerd.
    """
    copies_s = []
    results = []
    for number in range(rounds):
        project = path / f"project{number}"
        write_project(project, random.Random(number))
        time.sleep(SETTLE_S)  # the previous round ended by deleting many files
        copies_s.append(_time_copy(project, path / f"copy{number}"))
        order = in_turn(daemons, number)
        results.append({step: _time_step(step, project, order) for step in STEPS})
    limit = f"A plain `cp -a` of the project, followed by `sync`, takes {quantity(median(copies_s), 's')}."
    rows = []
    for step in STEPS:
        durations_s = {daemon: [result[step][daemon] for result in results] for daemon in daemons}
        rows += rows_beside_dockerd(step.label, "s", durations_s, note=limit if step is FIRST_BUILD else "")
    return rows


def _describe_method() -> str:
    return (
        f"The project's dependencies resemble a `node_modules` directory. They are {FILES:,} generated text files, "
        f"which take about {quantity(FILES * MEAN_FILE_BYTES / 1e6, 'MB')} and are new in each round. The project is "
        "built on a BusyBox image, first with a single COPY step, and then in two stages. The two-stage build copies "
        "the dependencies three times: into the first stage, within a RUN step, and into the second stage. Because it "
        "runs second, an engine may reuse the build context that it has already received. An edit changes one small "
        f"file outside the dependencies. The client is `docker` {version('docker', '--version')} with buildx "
        f"{version('docker', 'buildx', 'version')}, and its output is discarded. dockerd uses the overlay2 storage "
        "driver. The engines take turns at going first, and pending writes are flushed to disk before each "
        "measurement. The time for `cp -a` is an estimate of the least that one durable copy of the project costs."
    )


def _time_step(step: Step, project: Path, daemons: Sequence[Daemon]) -> dict[Daemon, float]:
    """Run a step on the daemons in the given order, and return the seconds that each one took."""
    if step.follows_edit:
        (project / "index.js").write_text(os.urandom(8).hex())
    durations_s = {}
    for daemon in daemons:
        os.sync()  # otherwise, an engine that syncs would also pay for the other engine's writes
        durations_s[daemon] = daemon.run("env", f"--chdir={project}", "sh", "-ec", step.script) / 1e3
    return durations_s


def _time_copy(project: Path, destination: Path) -> float:
    """Return the seconds that it takes to copy the project and write the copy to disk."""
    os.sync()
    start = time.perf_counter()
    subprocess.run(["cp", "-a", project, destination], check=True)
    os.sync()
    return time.perf_counter() - start


def write_project(project: Path, generator: random.Random) -> None:
    """Write the Dockerfiles, a source file and the dependencies, of which most are small and a few are large."""
    project.mkdir()
    (project / "one-stage.Dockerfile").write_text(ONE_STAGE)
    (project / "two-stages.Dockerfile").write_text(TWO_STAGES)
    (project / "index.js").touch()
    vocabulary = [f"{generator.getrandbits(32):08x} " for _ in range(VOCABULARY_SIZE)]
    for index in range(FILES):
        package, part = divmod(index // FILES_PER_DIRECTORY, DIRECTORIES_PER_PACKAGE)
        directory = project / "packages" / f"dependency{package}" / f"part{part}"
        directory.mkdir(parents=True, exist_ok=True)
        size_bytes = generator.expovariate(1 / MEAN_FILE_BYTES)
        words = generator.choices(vocabulary, k=int(size_bytes / WORD_BYTES))
        (directory / f"module{index}.js").write_text("".join(words))
