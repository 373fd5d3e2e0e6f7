"""What a user of kind gains: ``ctl kind``, and the real kind on knarr's engine, beside the real kind on dockerd."""

import os
import shlex
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from bench.cluster import CTL
from bench.processes import cpu_s, folder, need, need_root, pss_mib, version, wait_until
from bench.report import Row, Section, Skip
from support import dockerd

NAME = "kind"
NODE_IMAGE = "KNARR_BENCH_NODE_IMAGE"
"""Names the file that ``docker save`` has written of a node image."""
APP = "bench.invalid/app:1"
SETTLE_S, IDLE_S = 30, 10
MEASURES = {
    "time to create a cluster with a ready node": "s",
    "time to load an image and run a pod from it": "s",
    "time to delete the cluster": "s",
    "memory used by the idle cluster": "MiB",
    "CPU time that the idle cluster uses each second": "ms",
}


@dataclass(frozen=True)
class Contender:
    """A program with kind's commands, on the host that ``prefix`` enters."""

    prefix: list[str]
    kind: str
    create_flags: str = ""

    def sh(self, script: str) -> str:
        """Run a script, and return its output. Raises Skip."""
        result = subprocess.run([*self.prefix, "sh", "-ec", script], capture_output=True, text=True)
        if result.returncode:
            raise Skip(f"{script}: {result.stderr.strip()[-500:]}")
        return result.stdout

    def time(self, script: str) -> float:
        start = time.monotonic()
        self.sh(script)
        return time.monotonic() - start


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("kind", "kubectl", "docker", "busybox")
    if not (archive := os.environ.get(NODE_IMAGE)) or not dockerd.major_version():
        raise Skip(f"needs the dockerd of 'make judges', and a saved node image in {NODE_IMAGE}")
    samples = defaultdict(list)
    with folder() as path, ExitStack() as stack:
        contenders = _set_up(stack, path, shlex.quote(archive))
        for _ in range(rounds):
            for name, contender in contenders.items():
                samples[name].append(_one_cluster(contender))
    peer = f"kind {version('kind', 'version')} on dockerd {version(str(dockerd.PROGRAMS / 'dockerd'), '--version')}"
    rows = []
    for name in ("`ctl kind`", "kind on knarr's Docker engine"):
        for index, (measure, unit) in enumerate(MEASURES.items()):
            ours = [figures[index] for figures in samples[name]]
            theirs = [figures[index] for figures in samples["dockerd"]]
            rows.append(Row(f"{name}: {measure}", unit, ours, theirs, peer, False))
    facts = (
        "Each cluster has one node and uses kind's default configuration. `ctl kind` is knarr's replacement "
        "for kind. It runs knarr's own control plane, and loads the application's image from dockerd. "
        "kind's node image is already loaded, and contains the Kubernetes images. The published run used a "
        "substitute node image with Kubernetes 1.34.3, containerd 2.1, etcd 3.5 and CoreDNS 1.8. Unlike the official "
        "image, it starts no pods for networking (kindnet) or storage, which saves kind some work. "
        "The application's image is loaded after all "
        f"system pods, including CoreDNS, are ready. Memory and CPU time are measured {SETTLE_S} s after the "
        "application's pod is ready. They cover the processes that the cluster added, and exclude the Docker engine."
    )
    return Section(NAME, "kind", rows, facts=facts)


def _set_up(stack: ExitStack, path: Path, archive: str) -> dict[str, Contender]:
    def prefix(host: int, docker_host: str) -> list[str]:
        variables = {"HOME": path, "KUBECONFIG": path / "kubeconfig", "DOCKER_HOST": docker_host}
        variables |= {"KNARR_STATE_DIR": path / "state", "KNARR_CLUSTERS_DIR": path / "clusters"}
        return [*dockerd.enter(host), "env", *(f"{name}={value}" for name, value in variables.items())]

    if not Path("/lib/modules").exists():  # kind mounts it into the node, so the Docker engine creates it
        stack.callback(subprocess.run, ["rmdir", "/lib/modules"], capture_output=True)
    their_host = stack.enter_context(dockerd.private_host())
    on_dockerd = prefix(their_host, stack.enter_context(dockerd.running(their_host)))
    our_host = stack.enter_context(dockerd.private_host())
    on_knarr = prefix(our_host, f"unix://{path}/state/run/docker.sock")
    ours, theirs = Contender(on_knarr, "kind"), Contender(on_dockerd, "kind")
    stack.callback(ours.sh, f"{CTL} down --purge")
    ours.sh(f"{CTL} image from-host busybox --tag {APP}; docker save -o {path}/app.tar {APP}; docker load -i {archive}")
    node_image = theirs.sh(f"docker load -qi {path}/app.tar; docker load -qi {archive}").split()[-1]
    for engine in (ours, theirs):  # no round pays for the first use of the image
        engine.sh(f"docker run --rm --network none --entrypoint true {node_image}")
    return {
        "`ctl kind`": Contender(on_dockerd, f"{CTL} kind"),
        "kind on knarr's Docker engine": Contender(on_knarr, "kind", f"--image {node_image}"),
        "dockerd": Contender(on_dockerd, "kind", f"--image {node_image}"),
    }


def _one_cluster(contender: Contender) -> tuple[float, ...]:
    """The figures of MEASURES."""
    contender.sh("sync; docker version")  # knarr's engine exits when it is idle
    before = _pids()
    try:
        create_s = contender.time(f"{contender.kind} create cluster --wait 5m {contender.create_flags}")
        wait_until(lambda: contender.sh("kubectl get serviceaccounts -o name"), "the default service account")
        _wait_for_system_pods(contender)
        load_s = contender.time(
            f"{contender.kind} load docker-image {APP}; "
            f"kubectl run app --image={APP} --image-pull-policy=Never --command -- busybox httpd -f; "
            "kubectl wait pod/app --for=condition=Ready --timeout=5m"
        )
        time.sleep(SETTLE_S)
        added = _pids() - before
        memory_mib = sum(map(pss_mib, added))
        used_s = {pid: cpu_s(pid) for pid in added}
        time.sleep(IDLE_S)
        idle_ms = 1000 * sum(cpu_s(pid) - used_s[pid] for pid in added & _pids()) / IDLE_S
    finally:
        delete_s = contender.time(f"{contender.kind} delete cluster")
    return create_s, load_s, delete_s, memory_mib, idle_ms


def _wait_for_system_pods(contender: Contender) -> None:
    """Wait until the cluster has finished starting, so that this work does not count for the next measurement."""
    # 'kubectl wait' ignores pods that do not exist yet, and CoreDNS's pods are the last to be created.
    contender.sh("kubectl -n kube-system rollout status deployment/coredns --timeout=5m")
    contender.sh("kubectl wait pods --all --all-namespaces --for=condition=Ready --timeout=5m")


def _pids() -> set[int]:
    return {int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()}
