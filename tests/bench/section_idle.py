"""CPU time and wake-ups of an idle rootless cluster with ten pods and two containers."""

import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from bench.image import REFERENCE, write_image
from bench.processes import PYTHON, need_root, short_name
from bench.report import Row, Section, component, spread
from support.rootless_host import Computer

NAME = "idle"
PODS, CONTAINERS = 10, 2
SETTLE_S, ROUND_S = 15.0, 60.0
"""A round is a multiple of the periods of all timers. The median of shorter ones would omit the rare ones."""
LISTENERS, CONNECTIONS, PROCESSES = 100, 400, 500
IMAGES, IMAGE_MIB, IMAGE_FILES = 8, 256, 4096

BUSY_HOST = f"""
import socket, subprocess, sys
listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range({LISTENERS})]
clients = [socket.create_connection(listeners[n % {LISTENERS}].getsockname()) for n in range({CONNECTIONS})]
children = [subprocess.Popen(["cat"]) for _ in range({PROCESSES})]
print(flush=True)
for child in children:
    child.wait()
"""
WRITE_LAYER = f"""
import io, os, sys, tarfile
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as tar:
    for number in range({IMAGE_FILES}):
        entry = tarfile.TarInfo(f"usr/{{number // 64}}/{{number}}")
        entry.size = {(IMAGE_MIB << 20) // IMAGE_FILES}
        tar.addfile(entry, io.BytesIO(os.urandom(16).ljust(entry.size)))
"""


@dataclass(frozen=True)
class RootlessCluster:
    """The cluster of the user of ``computer``."""

    computer: Computer

    def ctl(self, *arguments: str, **options: object) -> str:
        """Run ``ctl`` and return its output."""
        return self.computer.run("ctl", *arguments, **options).stdout

    def processes(self) -> dict[Path, str]:
        """The /proc directory and the program of each process in the cluster's user namespace."""
        namespace = self.ctl("enter", "readlink", "/proc/self/ns/user").strip()
        programs = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # the process has exited
                if str((process / "ns/user").readlink()) == namespace:
                    programs[process] = short_name((process / "cmdline").read_text().replace("\0", " "))
        return programs


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    facts = (
        f"A rootless cluster without cgroups runs {PODS} idle pods behind a Service, and {CONTAINERS} idle "
        f"containers with published ports. Each round lasts {ROUND_S:g} s, and the rounds begin {SETTLE_S:g} "
        "s after the last command. A wake-up is a voluntary context switch in any thread. The "
        "used cluster has run a rollout, a Job, some short-lived containers, and the ctl commands "
        f"logs, exec, top and why. It also stores {IMAGES * IMAGE_MIB >> 10} GiB of images with "
        f"{IMAGES * IMAGE_FILES:,} files. The busy host has {LISTENERS} listening sockets, {CONNECTIONS} "
        f"connections and {PROCESSES} additional processes."
    )
    with rootless_cluster() as cluster:
        rows = measure(cluster, "New cluster", rounds)
        add_images(cluster)
        use(cluster)
        with busy_host(cluster.computer):
            rows += measure(cluster, "After typical use, on a host with 500 other processes", rounds)
    return Section(NAME, "Idle cluster without root", rows, facts=facts)


@contextmanager
def rootless_cluster() -> Iterator[RootlessCluster]:
    """Run a cluster with its pods and containers during the block."""
    with Computer() as computer:
        cluster = RootlessCluster(computer)
        image = computer.directory / "image.tar"
        write_image(image)
        try:
            cluster.ctl("up")
            cluster.ctl("image", "load", "-i", str(image))
            cluster.ctl("create", "deployment", "web", f"--image={REFERENCE}", f"--replicas={PODS}", "--port=8080")
            cluster.ctl("expose", "deployment", "web", "--type=LoadBalancer")
            for number in range(CONTAINERS):
                cluster.ctl("container", "run", "-d", "--init", "-p", f"{8090 + number}:80", REFERENCE)
            cluster.ctl("rollout", "status", "deployment/web")
            yield cluster
        finally:
            cluster.ctl("down", "--purge", check=False)


def add_images(cluster: RootlessCluster) -> None:
    """Import large images."""
    for number in range(IMAGES):
        with subprocess.Popen([PYTHON, "-c", WRITE_LAYER], stdout=subprocess.PIPE) as layer:
            cluster.ctl("image", "import", "-", f"localhost/large:{number}", stdin=layer.stdout)


def use(cluster: RootlessCluster) -> None:
    """Run everyday commands, which leave the same number of pods and containers running."""
    old_pods = cluster.ctl("get", "pods", "-o", "name").split()
    cluster.ctl("rollout", "restart", "deployment/web")
    cluster.ctl("rollout", "status", "deployment/web")
    cluster.ctl("create", "job", "once", f"--image={REFERENCE}", "--", "true")
    cluster.ctl("wait", "--for=condition=Complete", "job/once")
    cluster.ctl("logs", "deployment/web")
    cluster.ctl("exec", "deployment/web", "--", "true")
    cluster.ctl("top", "pods")
    cluster.ctl("why", check=False)
    for _ in range(5):
        cluster.ctl("container", "run", "--rm", REFERENCE, "true")
    # Otherwise their grace period would end during the measurement.
    cluster.ctl("delete", *old_pods, "--grace-period=1", "--ignore-not-found")


@contextmanager
def busy_host(computer: Computer) -> Iterator[None]:
    """Give the host many sockets and processes during the block."""
    command = [*computer.as_user, PYTHON, "-c", BUSY_HOST]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout.readline()
        yield


def measure(cluster: RootlessCluster, state: str, rounds: int) -> list[Row]:
    """Leave the cluster alone, and return its CPU time and wake-ups."""
    processes = cluster.processes()
    time.sleep(SETTLE_S)
    samples = [usage(processes)]
    for _ in range(rounds):
        time.sleep(ROUND_S)
        samples.append(usage(processes))
    cpu_ns, wakeups = zip(*samples, strict=True)
    return [
        _row(f"{state}: CPU used while idle", "% of a core", cpu_ns, 1e-7),
        _row(f"{state}: thread wake-ups per second while idle", "/s", wakeups, 1),
    ]


def usage(processes: dict[Path, str]) -> tuple[Counter[str], Counter[str]]:
    """The CPU time in nanoseconds and the wake-ups so far, by program. Clock ticks would be too coarse."""
    cpu_ns = Counter[str]()
    wakeups = Counter[str]()
    for process, program in processes.items():
        with suppress(OSError):  # the process has exited
            for thread in (process / "task").iterdir():
                cpu_ns[program] += int((thread / "schedstat").read_text().split()[0])
                wakeups[program] += int(
                    (thread / "status").read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0]
                )
    return cpu_ns, wakeups


def _row(name: str, unit: str, samples: tuple[Counter[str], ...], scale: float) -> Row:
    rates = [(after - before).total() * scale / ROUND_S for before, after in pairwise(samples)]
    used = samples[-1] - samples[0]
    parts = ", ".join(f"{component(program)} {amount / used.total():.0%}" for program, amount in used.most_common(4))
    return Row(name, unit, rates, [], "", False, f"{spread(rates, unit)} Largest shares: {parts}.")
