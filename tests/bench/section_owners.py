"""Build steps that use many files, on knarr with a single user ID and on dockerd."""

import json
import os
import random
import shutil
import subprocess
import tarfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from bench.processes import folder, need, need_root, version
from bench.report import Section, Skip
from bench.section_docker import Daemon, in_turn, rows_beside_dockerd, start_dockerd
from bench.section_images import SETTLE_S
from bench.section_sizes import FILES, write_project
from support.cache_lock import cache_lock
from support.releases import PROJECT
from support.rootless_host import Computer
from versions.interpreters import Missing, bootstrap

NAME = "owners"
ISOLATIONS = {"namespaces": "", "ptrace": " (ptrace)"}
"""The two ways in which knarr isolates the containers of a user with a single ID, with the suffixes of their rows."""
ABOUT_PTRACE = 'The rows marked "ptrace" are for [a host without namespaces](../test/sandboxes.md).'
PACKAGES = ("git", "openssh-client", "redis-server")
"""Git has many files, and the scripts of the other two packages create accounts and give files to them."""
TOOLS = ("npm",)
BASE = """\
FROM debian:bench
ENV DEBIAN_FRONTEND=noninteractive
COPY packages /app
COPY node /node
RUN cd /node && npm install --offline --package-lock-only && rm -r ~/.npm
"""
STEPS = {
    f"Time to build a step that installs {FILES:,} files with `npm ci`": "cd /node && npm ci --offline --no-audit",
    "Time to build a step that installs Debian packages with `apt-get install`": "apt-get install -y /debs/*.deb",
    f"Time to build a step that runs `chown -R` on {FILES:,} files of an earlier layer": "chown -R 1000:1000 /app",
}
"""The command of each step, by the label of its row."""


def run(rounds: int, seconds: float) -> Section:
    """Time every step on each engine. Raises Skip."""
    need_root()
    need("docker", "dockerd", "containerd", "runc", "iptables", "setpriv")
    if subprocess.run(["docker", "buildx", "version"], capture_output=True).returncode:
        raise Skip("docker has no plugin buildx")
    root = _debian_root()
    with folder() as path, ExitStack() as stack:
        (path / "project").mkdir()
        daemons = [*start_with_one_id(stack, path), start_dockerd(stack, path / "docker", "--storage-driver=overlay2")]
        _create_base(root, path, daemons)
        durations_s = {label: {daemon: [] for daemon in daemons} for label in STEPS}
        for number in range(rounds):
            for label, command in STEPS.items():
                for daemon in in_turn(daemons, number):
                    durations_s[label][daemon].append(_time_step(daemon, command, number))
    rows = [row for label, times in durations_s.items() for row in rows_beside_dockerd(label, "s", times)]
    return Section(NAME, "Builds with a single user ID", rows, facts=_describe_method(root))


def _describe_method(root: Path) -> str:
    count = len(list(root.glob("debs/*.deb")))
    return (
        "knarr runs with its default settings as a user without subordinate IDs, so it has to emulate the owners of "
        "files. dockerd runs as root with the overlay2 storage driver. Each figure is the time of a `docker build` "
        "with one RUN step on a Debian 12 image that the engine has already unpacked, and includes writing the new "
        f"layer. npm installs one local package of generated text files. apt-get installs {count} local "
        f"packages, which are {', '.join(PACKAGES)} and their dependencies. The client is `docker` "
        f"{version('docker', '--version')} with buildx {version('docker', 'buildx', 'version')}. The engines take "
        f"turns at going first, and pending writes are flushed to disk before each measurement. {ABOUT_PTRACE}"
    )


def _debian_root() -> Path:
    """Return a Debian root that has TOOLS, and the files of PACKAGES in /debs. It is built once in ``.cache``.

    Raises Skip.
    """
    root = PROJECT / ".cache" / "bench-owners"
    with cache_lock(root):
        if not root.exists():
            try:
                bootstrap(root, "bookworm")
            except Missing as error:
                raise Skip(str(error)) from error
        if not (root / "debs").exists():
            _download(root, PACKAGES, "debs")
        if not (root / "usr/bin/npm").is_symlink():
            # They are only unpacked, so that apt-get still has to install the dependencies of PACKAGES.
            for package in _download(root, TOOLS, "tools").glob("*.deb"):
                unpack = 'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"'
                subprocess.run(["sh", "-c", unpack, package, root], check=True)
            shutil.rmtree(root / "tools")
    return root


def _download(root: Path, packages: tuple[str, ...], name: str) -> Path:
    """Download packages, and the dependencies that ``root`` lacks, to a new directory in it. Raises Skip."""
    for directory in ("var/lib/apt/lists/partial", "var/cache/apt/archives/partial"):
        (root / directory).mkdir(parents=True, exist_ok=True)
    apt = ["apt-get", "-qq", "-o", f"Dir={root}", "-o", f"Dir::State::status={root}/var/lib/dpkg/status"]
    apt += ["-o", "APT::Sandbox::User=root"]
    for words in (["clean"], ["update"], ["install", "--download-only", "--no-install-recommends", *packages]):
        result = subprocess.run([*apt, *words], capture_output=True, text=True)
        if result.returncode:
            raise Skip(f"apt-get {words[0]}: {result.stderr}")
    shutil.rmtree(root / "var/lib/apt/lists")
    policy = root / "usr/sbin/policy-rc.d"  # as in Debian's own image, no package may start a service
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)
    return (root / "var/cache/apt/archives").rename(root / name)


def start_with_one_id(stack: ExitStack, path: Path) -> dict[Daemon, Computer]:
    """Start a cluster with each of ISOLATIONS, for users without subordinate IDs. Their sockets are below ``path``."""
    return dict(_start_cluster(stack, path / isolation, isolation) for isolation in ISOLATIONS)


def _start_cluster(stack: ExitStack, base: Path, isolation: str) -> tuple[Daemon, Computer]:
    computer = stack.enter_context(Computer(has_ids=False, isolation=isolation))
    stack.callback(computer.run, "ctl", "down", "--purge", check=False)
    computer.ctl("up")
    host = computer.run("sh", "-c", 'eval "$(ctl env)"; printf %s "${DOCKER_HOST:?}"').stdout
    base.mkdir()
    (base / "docker.sock").symlink_to(host.removeprefix("unix://"))
    return Daemon(base, "knarr.cri_runtime.engine", ISOLATIONS[isolation]), computer


def _create_base(root: Path, path: Path, daemons: Sequence[Daemon]) -> None:
    """Give each daemon the image ``base``, which has the inputs of all steps. Raises Skip."""
    archive = path / "debian.tar"
    subprocess.run(["tar", "-cf", archive, "-C", root, "--numeric-owner", "--exclude=./dev/*", "."], check=True)
    context = path / "context"
    write_project(context, random.Random(0))
    _write_node_project(context / "packages", context / "node")
    (context / "Dockerfile").write_text(BASE)
    (path / "project/Dockerfile").write_text("FROM base\nRUN true\n")

    def prepare(daemon: Daemon) -> None:
        daemon.run("docker", "import", archive, "debian:bench")
        daemon.run("docker", "build", "--quiet", "--tag=base", context)
        daemon.run("docker", "build", "--network=none", ".")  # an engine may unpack layers only when a step needs them

    with ThreadPoolExecutor() as pool:
        list(pool.map(prepare, daemons))


def _write_node_project(directory: Path, project: Path) -> None:
    project.mkdir()
    manifest = project / "package.json"
    manifest.write_text(json.dumps({"name": "dependencies", "version": "1.0.0"}))
    with tarfile.open(project / "dependencies.tgz", "w:gz", compresslevel=1) as archive:
        archive.add(manifest, "package/package.json")
        archive.add(directory, "package/lib")
    manifest.write_text(json.dumps({"name": "app", "dependencies": {"dependencies": "file:dependencies.tgz"}}))


def _time_step(daemon: Daemon, command: str, number: int) -> float:
    """Build one RUN step, and return the seconds that it took. A new ``number`` avoids the build cache."""
    (daemon.base.parent / "project/Dockerfile").write_text(f"FROM base\nRUN {command} && echo {number} >/round\n")
    os.sync()  # otherwise, an engine that syncs would also pay for the other engine's writes
    time.sleep(SETTLE_S)  # the previous build may have ended by deleting many files
    return daemon.run("docker", "build", "--progress=plain", "--network=none", f"--tag=step{number}", ".") / 1e3
