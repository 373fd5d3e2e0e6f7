"""Requests, connections and bytes from pod to pod: ``python -m proxy`` against haproxy, with nginx and wrk."""

import contextlib
import os
import re
import resource
import subprocess
from collections.abc import Iterator
from pathlib import Path

from bench.processes import PYTHON, folder, need, need_root, network_namespace, process, wait_until
from bench.report import Row, Section, Skip, median, number
from bench.section_memory import pss_mib

NAME = "proxy"

NGINX = """daemon off; pid {dir}/nginx.pid; error_log /dev/null; worker_processes 1;
events {{ worker_connections 8192; }}
http {{ access_log off; keepalive_requests 1000000000; sendfile on;
  server {{ listen 127.0.0.1:8080 backlog=8192; location / {{ return 200 "hello\\n"; }}
            location /big {{ root {dir}; }} }} }}
"""

HAPROXY = """global
  maxconn 8000
  nbthread 1
defaults
  mode tcp
  timeout connect 5s
  timeout client 1h
  timeout server 1h
listen web
  bind 10.244.0.1:8082
  server one 10.244.0.3:8080
"""

SERVICE = """apiVersion: v1
kind: Service
metadata: {{name: {name}, annotations: {{knarr.dev/balance: {policy}}}}}
spec: {{clusterIP: {address}, ports: [{{port: 80}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}, labels: {{kubernetes.io/service-name: {name}}}}}
addressType: IPv4
endpoints: [{{addresses: [10.244.0.3]}}]
ports: [{{port: 8080}}]
---
"""
SERVICES = SERVICE.format(name="kernel", address="10.96.0.10", policy="round-robin")
SERVICES += SERVICE.format(name="proxy", address="10.96.0.11", policy="least-connections")  # the kernel cannot do that

TARGETS = {"ours": "10.96.0.10:80", "proxy": "10.96.0.11:80", "peer": "10.244.0.1:8082", "direct": "10.244.0.3:8080"}
BIG_BYTES = 64 << 20

# (key, measure, unit, wrk's flags)
LOADS = [
    ("keep", "keep-alive requests, 64 connections", ["-c64"], "/"),
    ("new", "new connections, one request each, 64 at a time", ["-c64", "-H", "Connection: close"], "/"),
    ("bulk", "64 MiB responses, 2 connections", ["-c2"], "/big"),
]


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("nginx", "haproxy", "wrk", "unshare", "nsenter", "ip")
    section = Section(
        NAME,
        "Service proxy",
        facts=(
            "Three network namespaces: a machine and two pods on its bridge, nginx (one worker) in one and wrk (one "
            "thread) in the other. The kernel balances a ClusterIP with one endpoint; haproxy runs on the machine, one "
            "thread in tcp mode. Processor time is that of all processes together: client, "
            'server and proxy. "By the proxy" is the same service with `knarr.dev/balance: least-connections`, which '
            "passes `python -m proxy`, as all do with `--no-kernel-path`."
        ),
    )
    with folder() as path, network_namespace() as inside:
        for command in MACHINE:
            subprocess.run([*inside, *command.split()], check=True)
        with _pod(inside, "10.244.0.2") as client, _pod(inside, "10.244.0.3") as server:
            samples = _measure(path, inside, client, server, rounds, seconds)
    section.rows = _rows(samples)
    return section


MACHINE = (
    "ip link add knarr0 type bridge",
    "ip address add 10.244.0.1/24 dev knarr0",
    "ip link set knarr0 up",
    "sysctl -qw net.ipv4.ip_forward=1",
)


@contextlib.contextmanager
def _pod(machine: list[str], address: str) -> Iterator[list[str]]:
    """Create a pod's network namespace on the host's bridge, and yield the command prefix that enters it."""
    with network_namespace() as inside:
        pid, name = inside[1].split("/")[2], "pod" + address.rpartition(".")[2]
        pair = f"ip link add {name} master knarr0 type veth peer name eth0 netns {pid}"
        for where, command in (
            (machine, pair),
            (machine, f"ip link set {name} up"),
            (inside, f"ip address add {address}/24 dev eth0"),
            (inside, "ip link set eth0 up"),
            (inside, "ip route add default via 10.244.0.1"),
        ):
            subprocess.run([*where, *command.split()], check=True)
        yield inside


def _measure(
    path: Path, machine: list[str], client: list[str], server: list[str], rounds: int, seconds: float
) -> dict[tuple[str, str, str], list[float]]:
    (path / "nginx.conf").write_text(NGINX.format(dir=path).replace("127.0.0.1:8080", "8080"))
    (path / "haproxy.cfg").write_text(HAPROXY)
    (path / "services.yaml").write_text(SERVICES)
    (path / "big").write_bytes(bytes(BIG_BYTES))
    path.chmod(0o755)  # nginx's worker drops root
    log = path / "log"
    samples: dict[tuple[str, str, str], list[float]] = {}
    ours = [PYTHON, "-m", "proxy", "--services", f"{path}/services.yaml", "--listen", f"unix://{path}/proxy.sock"]
    ours += ["--pod-cidr", "10.244.0.0/24"]
    with (
        process([*server, "nginx", "-c", f"{path}/nginx.conf", "-p", str(path)], log) as nginx,
        process([*machine, "haproxy", "-db", "-f", f"{path}/haproxy.cfg"], log) as haproxy,
        process([*machine, *ours], log) as proxy,
    ):
        children = {"direct": nginx, "peer": haproxy, "proxy": proxy, "ours": proxy}
        for what, child in children.items():
            wait_until(lambda what=what: wrk(client, TARGETS[what], ["-c1"], "/", 0.1), what, child, log)
        order = ["ours", "peer", "proxy", "direct"]
        for turn in range(rounds):
            for load, _, flags, url in LOADS:
                for who in order if turn % 2 == 0 else reversed(order):
                    before = _processor_s(nginx.pid, haproxy.pid, proxy.pid)
                    result = wrk(client, TARGETS[who], flags, url, seconds)
                    result["processor"] = _processor_s(nginx.pid, haproxy.pid, proxy.pid) - before
                    result["processor"] /= max(result["requests"] * max(seconds, 1), 1)
                    for figure, value in result.items():
                        samples.setdefault((load, who, figure), []).append(value)
        for who, child in (("ours", proxy), ("peer", haproxy)):
            samples["memory", who, "pss"] = [_pss_of_tree(child.pid)]
    return samples


def _processor_s(*pids: int) -> float:
    """Return the CPU time of these processes, their children, and this process's exited children, such as wrk."""
    ticks = 0
    for pid in pids:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        for member in (pid, *children):
            ticks += sum(map(int, Path(f"/proc/{member}/stat").read_text().rpartition(")")[2].split()[11:13]))
    exited = resource.getrusage(resource.RUSAGE_CHILDREN)
    return ticks / os.sysconf("SC_CLK_TCK") + exited.ru_utime + exited.ru_stime


def wrk(inside: list[str], address: str, flags: list[str], url: str, seconds: float) -> dict[str, float]:
    """Run wrk once, and return requests/s, bytes/s and p99 in ms. Raises OSError if the server does not respond."""
    command = [*inside, "wrk", "-t1", f"-d{seconds:g}s" if seconds >= 1 else "-d1s", "--latency", *flags]
    result = subprocess.run([*command, f"http://{address}{url}"], capture_output=True, text=True)
    if result.returncode or "Requests/sec" not in result.stdout:
        raise ConnectionRefusedError(result.stderr.strip())
    errors = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+)", result.stdout)
    if errors and any(int(count) for count in errors.groups()[:1]):
        raise Skip(f"wrk met errors on {address}: {errors[0]}")
    scale = {"us": 1e-3, "ms": 1, "s": 1e3, "m": 6e4, "B": 1, "KB": 2**10, "MB": 2**20, "GB": 2**30}
    p99 = re.search(r"99%\s+([\d.]+)(\w+)", result.stdout)
    rate = re.search(r"Transfer/sec:\s+([\d.]+)(\w+)", result.stdout)
    requests = re.search(r"Requests/sec:\s+([\d.]+)", result.stdout)
    assert p99 and rate and requests
    return {
        "requests": float(requests[1]),
        "bytes": float(rate[1]) * scale[rate[2]],
        "p99": float(p99[1]) * scale[p99[2]],
    }


def _pss_of_tree(pid: int) -> float:
    """PSS of a process and its children, MiB."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return pss_mib(pid) + sum(pss_mib(int(child)) for child in children)


def _rows(samples: dict[tuple[str, str, str], list[float]]) -> list[Row]:
    def row(load: str, figure: str, measure: str, unit: str, scale: float = 1.0, is_better: bool = True) -> Row:
        ours, peer, proxy, direct = (
            median(samples[load, who, figure]) * scale for who in ("ours", "peer", "proxy", "direct")
        )
        note = f"by the proxy: {number(proxy)}; no service: {number(direct)}"
        return Row(measure, unit, ours, peer, "haproxy", is_better, note)

    rows = []
    for load, measure, _, _ in LOADS:
        if load == "bulk":
            rows.append(row(load, "bytes", measure, "Gbit/s", 8 / 1e9))
            continue
        rows.append(row(load, "requests", measure, "per s"))
        rows.append(row(load, "p99", f"{measure}, p99", "ms", is_better=False))
        rows.append(row(load, "processor", f"{measure}, processor time of each", "µs", 1e6, is_better=False))
    memory = [samples["memory", who, "pss"][0] for who in ("ours", "peer")]
    rows.append(Row("memory after the load, PSS", "MiB", *memory, "haproxy", False))
    return rows
