"""From an empty state to an app that responds by its DNS name, beside the start of etcd and kube-apiserver alone."""

import http.client
import json
import re
import time
from contextlib import closing

from bench import kube
from bench.cluster import Cluster, cluster
from bench.processes import children_cpu_s, cpu_s_by_program, folder, naming, need, need_root, wait_until
from bench.report import Row, Section, median, quantity
from dnslib import DNSRecord

NAME = "startup"
HOST = "web.default.svc.cluster.local"
IMAGE = "bench.invalid/busybox:host"
LABELS = {"app": "web"}
CONTAINER = {
    "name": "web",
    "image": IMAGE,
    "imagePullPolicy": "IfNotPresent",
    "command": ["busybox", "httpd", "-f", "-p", "8080", "-h", "/etc"],
}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": {"terminationGracePeriodSeconds": 0, "containers": [CONTAINER]}}
OBJECTS = (
    ("apps/v1", "Deployment", {"selector": {"matchLabels": LABELS}, "template": TEMPLATE}),
    ("v1", "Service", {"selector": LABELS, "ports": [{"port": 80, "targetPort": 8080}]}),
)
MANIFEST = "\n---\n".join(
    json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": "web"}, "spec": spec})
    for version, kind, spec in OBJECTS
)


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("busybox", *kube.PROGRAMS[:2])
    facts = (
        "For knarr, the benchmark runs `ctl up` on an empty state directory, creates an image from the "
        "host's busybox, and applies a Deployment and a Service. The time ends when the host resolves "
        f"`{HOST}` through the cluster DNS and gets an HTTP response. For Kubernetes, the benchmark does "
        "much less. It only starts etcd and kube-apiserver on an empty data directory, and waits for `/readyz`, "
        "without a node or an application. CPU time covers all processes, including the commands. An "
        "unmeasured first round fills the page cache."
    )
    samples = [(*_knarr(), *_kubernetes()) for _ in range(rounds + 1)][1:]
    up_s, ours_s, our_cpu_s, theirs_s, their_cpu_s = zip(*samples, strict=True)
    note = f"`ctl up` itself returns after {quantity(median(up_s), 's')}."
    rows = [
        Row(
            "Time until a deployed web server (knarr) or the API server (Kubernetes) responds",
            "s",
            ours_s,
            theirs_s,
            kube.name(),
            False,
            note,
        ),
        Row("CPU time used until then", "s", our_cpu_s, their_cpu_s, kube.name(), False),
    ]
    return Section(NAME, "Startup", rows, facts=facts)


def _knarr() -> tuple[float, float, float]:
    """Return the seconds until ``ctl up`` exits and until the app responds, and the CPU time."""
    before_s = children_cpu_s()
    start = time.monotonic()
    with cluster() as running:
        up_s = time.monotonic() - start
        deploy_app(running)
        return up_s, time.monotonic() - start, cpu_s_by_program(running.state).total() + children_cpu_s() - before_s


def deploy_app(running: Cluster) -> None:
    """Deploy the app, and wait until it responds by its name."""
    running.ctl("image", "from-host", "busybox", "--tag", IMAGE)
    running.ctl("apply", "-f", "-", text=MANIFEST)
    dns = re.findall(r"--cluster-dns=([\d.]+)", " ".join(naming(running.state).values()))[0]
    wait_until(lambda: _responds(dns), "the app")


def _responds(dns: str) -> bool:
    records = DNSRecord.parse(DNSRecord.question(HOST).send(dns, timeout=0.1)).rr
    if not records:
        return False
    with closing(http.client.HTTPConnection(str(records[0].rdata), timeout=0.1)) as connection:
        connection.request("GET", "/hostname", headers={"Host": HOST})
        return connection.getresponse().read().startswith(b"web-")


def _kubernetes() -> tuple[float, float]:
    """Return the seconds until the API server is ready, and the CPU time."""
    start = time.monotonic()
    with folder() as path, kube.api_server(path):
        return time.monotonic() - start, cpu_s_by_program(path).total()
