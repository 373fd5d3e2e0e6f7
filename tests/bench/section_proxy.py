"""Requests, connections and bytes from pod to pod: the kernel path against DNAT, and the proxy against haproxy."""

import contextlib
import re
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from bench.processes import (
    PYTHON,
    children_cpu_s,
    cpu_s,
    folder,
    need,
    need_root,
    network_namespace,
    process,
    pss_mib,
    version,
    wait_until,
)
from bench.report import P99, Row, Section, Skip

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

DNAT = """table ip bench {
  chain prerouting {
    type nat hook prerouting priority dstnat
    ip daddr 10.96.0.10 tcp dport 80 dnat to 10.244.0.3:8080
  }
}
"""

TARGETS = {
    "kernel": ("knarr", "10.96.0.10:80"),
    "dnat": ("peers", "10.96.0.10:80"),
    "userspace": ("knarr", "10.96.0.11:80"),
    "haproxy": ("peers", "10.244.0.1:8082"),
}
"""The host and the address of each. The peers have their own host, so that their packets pass none of knarr's rules."""
Samples = dict[tuple[str, str, str], list[float]]
"""Keyed by load, target and figure."""
BIG_BYTES = 64 << 20

KEEP_ALIVE = "over 64 keep-alive connections"
NEW_CONNECTIONS = "with a new connection for each request, 64 at a time"

# (key, the end of the label, wrk's flags, path)
LOADS = [
    ("keep", KEEP_ALIVE, ["-c64"], "/"),
    ("new", NEW_CONNECTIONS, ["-c64", "-H", "Connection: close"], "/"),
    ("bulk", "of 64 MiB responses over 2 connections", ["-c2"], "/big"),
]


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("nginx", "haproxy", "wrk", "unshare", "nsenter", "ip", "nft")
    if not Path("/proc/sys/net/bridge").exists():
        raise Skip("the kernel module br_netfilter is not loaded")
    facts = (
        "Network namespaces simulate a host with two pods. wrk (one thread) runs in one pod, and calls a "
        "Service whose only endpoint is nginx (one worker) in the other. The kernel routing rows compare knarr's "
        "nftables rules with a single DNAT rule on an identical host. The userspace proxy rows compare knarr's "
        "proxy with haproxy, which runs one thread in tcp mode. The annotation `knarr.dev/balance: "
        "least-connections` sends the Service through that proxy, as `--no-kernel-path` does for all "
        "Services. CPU time is the total for the client, the server and the proxy."
    )
    with folder() as path, contextlib.ExitStack() as stack:
        samples = _measure(stack, path, rounds, seconds)
    return Section(NAME, "Service proxy", _rows(samples), facts=facts)


HOST_SETUP = (
    "ip link add knarr0 type bridge",
    "ip address add 10.244.0.1/24 dev knarr0",
    "ip link set knarr0 up",
    "sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1",
)


def _start_host(stack: contextlib.ExitStack, path: Path) -> tuple[list[str], list[str], subprocess.Popen[bytes]]:
    """Create a host with two pods. Returns the command prefixes that enter the host and the client's pod, and nginx."""
    host = stack.enter_context(network_namespace())
    for command in HOST_SETUP:
        subprocess.run([*host, *command.split()], check=True)
    client, server = (stack.enter_context(_pod(host, address)) for address in ("10.244.0.2", "10.244.0.3"))
    path.mkdir()
    (path / "nginx.conf").write_text(NGINX.format(dir=path).replace("127.0.0.1:8080", "8080"))
    (path / "big").write_bytes(bytes(BIG_BYTES))
    nginx = process([*server, "nginx", "-c", f"{path}/nginx.conf", "-p", str(path)], path / "log")
    return host, client, stack.enter_context(nginx)


@contextlib.contextmanager
def _pod(host: list[str], address: str) -> Iterator[list[str]]:
    """Create a pod's network namespace on the host's bridge, and yield the command prefix that enters it."""
    with network_namespace() as inside:
        pid = inside[1].split("/")[2]
        name = "pod" + address.rpartition(".")[2]
        pair = f"ip link add {name} master knarr0 type veth peer name eth0 netns {pid}"
        for where, command in (
            (host, pair),
            (host, f"ip link set {name} up"),
            (inside, f"ip address add {address}/24 dev eth0"),
            (inside, "ip link set eth0 up"),
            (inside, "ip route add default via 10.244.0.1"),
        ):
            subprocess.run([*where, *command.split()], check=True)
        yield inside


def _measure(stack: contextlib.ExitStack, path: Path, rounds: int, seconds: float) -> Samples:
    path.chmod(0o755)  # nginx's worker drops root
    (path / "haproxy.cfg").write_text(HAPROXY)
    (path / "services.yaml").write_text(SERVICES)
    hosts = {}
    clients = {}
    servers = {}
    log = path / "log"
    for name in ("knarr", "peers"):
        hosts[name], clients[name], servers[name] = _start_host(stack, path / name)
    subprocess.run([*hosts["peers"], "nft", "-f", "-"], input=DNAT, text=True, check=True)
    ours = [PYTHON, "-m", "knarr.proxy", "--services", f"{path}/services.yaml", "--listen", f"unix://{path}/proxy.sock"]
    proxies = {
        "knarr": stack.enter_context(process([*hosts["knarr"], *ours, "--pod-cidr", "10.244.0.0/24"], log)),
        "peers": stack.enter_context(process([*hosts["peers"], "haproxy", "-db", "-f", f"{path}/haproxy.cfg"], log)),
    }
    for target, (host, address) in TARGETS.items():
        wait_until(partial(wrk, clients[host], address, ["-c1"], "/", 1), target, proxies[host], log)
    samples: Samples = {}
    for turn in range(rounds):
        for load, _, flags, url in LOADS:
            for target in TARGETS if turn % 2 == 0 else reversed(TARGETS):
                host, address = TARGETS[target]
                pids = [*_with_children(servers[host].pid), *_with_children(proxies[host].pid)]
                before = sum(map(cpu_s, pids)) + children_cpu_s()
                result = wrk(clients[host], address, flags, url, seconds)
                result["cpu"] = (sum(map(cpu_s, pids)) + children_cpu_s() - before) / max(result["count"], 1)
                for figure, value in result.items():
                    samples.setdefault((load, target, figure), []).append(value)
    for host, proxy in proxies.items():
        samples["memory", host, "pss"] = [sum(map(pss_mib, _with_children(proxy.pid)))]
    return samples


def _with_children(pid: int) -> list[int]:
    return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


def wrk(inside: list[str], address: str, flags: list[str], url: str, seconds: float) -> dict[str, float]:
    """Run wrk once, and return the number of requests, requests/s, bytes/s and p99 in ms.

    Raises OSError if the server does not respond.
    """
    command = [*inside, "wrk", "-t1", f"-d{max(round(seconds), 1)}s", "--latency", *flags]
    result = subprocess.run([*command, f"http://{address}{url}"], capture_output=True, text=True)
    if result.returncode or "Requests/sec" not in result.stdout:
        raise ConnectionRefusedError(result.stderr.strip())
    errors = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+)", result.stdout)
    if errors and any(int(count) for count in errors.groups()[:1]):
        raise Skip(f"wrk reported errors on {address}: {errors[0]}")
    scale = {"us": 1e-3, "ms": 1, "s": 1e3, "m": 6e4, "B": 1, "KB": 2**10, "MB": 2**20, "GB": 2**30}
    p99 = re.search(r"99%\s+([\d.]+)(\w+)", result.stdout)
    rate = re.search(r"Transfer/sec:\s+([\d.]+)(\w+)", result.stdout)
    requests = re.search(r"Requests/sec:\s+([\d.]+)", result.stdout)
    count = re.search(r"(\d+) requests in", result.stdout)
    assert p99 and rate and requests and count
    if not float(rate[1]) or "Non-2xx" in result.stdout:
        raise ConnectionError(f"wrk got no responses, or errors, from {address}")
    return {
        "count": float(count[1]),
        "requests": float(requests[1]),
        "bytes": float(rate[1]) * scale[rate[2]],
        "p99": float(p99[1]) * scale[p99[2]],
    }


def _rows(samples: Samples) -> list[Row]:
    rows = []
    haproxy = f"haproxy {version('haproxy', '-v')}"
    per_request = (
        ("requests", "requests per second", "/s", 1),
        ("p99", f"latency ({P99})", "ms", 1),
        ("cpu", "CPU time per request", "µs", 1e6),
    )
    bulk = (("bytes", "throughput", "Gbit/s", 8 / 1e9),)
    for route, ours, theirs, peer in (
        ("Kernel routing", "kernel", "dnat", "nftables DNAT rule"),
        ("Userspace proxy", "userspace", "haproxy", haproxy),
    ):
        for load, description, _, _ in LOADS:
            for figure, noun, unit, scale in bulk if load == "bulk" else per_request:
                values = ([value * scale for value in samples[load, target, figure]] for target in (ours, theirs))
                is_rate = figure in ("requests", "bytes")
                rows.append(Row(f"{route}: {noun} {description}", unit, *values, peer, higher_is_better=is_rate))
    memory = [samples["memory", host, "pss"] for host in ("knarr", "peers")]
    return [*rows, Row("Userspace proxy: memory used after these requests", "MiB", *memory, haproxy, False)]
