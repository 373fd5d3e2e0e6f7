"""Requests and bytes from pod to pod on two machines of a cluster, against plain TCP between the same machines."""

from contextlib import suppress
from pathlib import Path

from bench.processes import folder, need, need_root, process, wait_until
from bench.report import Row, Section
from bench.section_proxy import BIG_BYTES, LOADS, NGINX, wrk
from support.machines import Machine, Machines

NAME = "machines"
PEER = "Plain TCP between the hosts"
PORT = 8080
POD = """apiVersion: v1
kind: Pod
metadata: {{name: {node}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 0
  containers:
  - {{name: main, image: "bench.invalid/busybox:host", imagePullPolicy: IfNotPresent, command: [busybox, sleep, 1d]}}
"""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("nginx", "wrk", "busybox", "unshare", "nsenter", "ip", "nft")
    section = Section(
        NAME,
        "Pods on two hosts",
        facts=(
            "Two network namespaces on a bridge simulate the hosts of a cluster. wrk (one thread) runs in a "
            "pod's network on one host, and sends requests to nginx (one worker) in a pod's network on the "
            "other. For the comparison with plain TCP, both programs run directly on the hosts."
        ),
    )
    with folder() as path, Machines(2) as machines:
        section.rows = _rows(_measure(path, machines, rounds, seconds))
    return section


def _measure(path: Path, machines: list[Machine], rounds: int, seconds: float) -> dict[tuple[str, str], list[float]]:
    client, server = machines
    client.ctl("up")
    server.ctl(*client.ctl("token", "create").split()[1:])
    client.ctl("image", "from-host", "busybox", "--tag", "bench.invalid/busybox:host")
    for machine in machines:
        (path / "pod.yaml").write_text(POD.format(node=machine.name))
        client.ctl("create", "-f", str(path / "pod.yaml"))
    client.ctl("wait", "--for=condition=Ready", "pod", "--all", "--timeout=120s")
    inside = {machine.name: _enter_pod(machine) for machine in machines}
    address = client.ctl("get", "pod", server.name, "-o", "jsonpath={.status.podIP}")
    outside = {
        machine.name: _enter(machine.run("readlink", "/proc/self/ns/net").stdout.strip()) for machine in machines
    }
    (path / "big").write_bytes(bytes(BIG_BYTES))
    path.chmod(0o755)  # nginx's worker drops root
    routes = {"ours": (inside, address), "peer": (outside, server.address)}
    samples: dict[tuple[str, str], list[float]] = {}
    log = path / "log"
    for who, (_, host) in routes.items():
        (path / who).mkdir()
        text = NGINX.format(dir=path).replace(f"{path}/nginx.pid", f"{path}/{who}/nginx.pid")
        (path / f"{who}.conf").write_text(text.replace("127.0.0.1", host))
    with (
        process([*inside[server.name], "nginx", "-c", f"{path}/ours.conf", "-p", str(path)], log) as one,
        process([*outside[server.name], "nginx", "-c", f"{path}/peer.conf", "-p", str(path)], log) as other,
    ):
        for who, child in (("ours", one), ("peer", other)):
            enter, host = routes[who]
            probe = (enter[client.name], f"{host}:{PORT}", ["-c1"], "/", 0.1)
            wait_until(lambda ask=probe: wrk(*ask), who, child, log)
        for number in range(rounds):
            for load, _, flags, url in LOADS:
                for who in routes if number % 2 == 0 else reversed(routes):
                    enter, host = routes[who]
                    result = wrk(enter[client.name], f"{host}:{PORT}", flags, url, seconds)
                    samples.setdefault((load, who), []).append(result["bytes" if load == "bulk" else "requests"])
    return samples


def _enter(network: str) -> list[str]:
    """Return the command prefix that enters a network namespace."""
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has exited
            if str((entry / "ns/net").readlink()) == network:
                return ["nsenter", "--net", "-t", entry.name]
    raise AssertionError(f"no process is in {network}")


def _enter_pod(machine: Machine) -> list[str]:
    """Return the command prefix that enters the network namespace of the machine's only pod, which runs sleep."""
    for cmdline in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if cmdline.read_bytes() != b"busybox\0sleep\0001d\0":
                continue
            hostname = (cmdline.parent / "root/etc/hostname").read_text().strip()
        except OSError:
            continue  # the process has exited
        if hostname == machine.name:
            return ["nsenter", "--net", "-t", cmdline.parent.name]
    raise AssertionError(f"the pod on {machine.name} does not run")


def _rows(samples: dict[tuple[str, str], list[float]]) -> list[Row]:
    rows = []
    for load, description, _, _ in LOADS:
        ours, peer = (samples[load, who] for who in ("ours", "peer"))
        if load == "bulk":
            gigabits = ([rate * 8 / 1e9 for rate in side] for side in (ours, peer))
            rows.append(Row(f"Throughput {description}", "Gbit/s", *gigabits, PEER))
        else:
            rows.append(Row(f"Requests per second {description}", "/s", ours, peer, PEER))
    return rows
