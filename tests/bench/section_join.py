"""How long it takes until a machine that joins a cluster runs its first pod."""

import time

from bench.processes import folder, need, need_root
from bench.report import Row, Section
from support.machines import Machine, Machines

NAME = "join"
PODS = """apiVersion: apps/v1
kind: DaemonSet
metadata: {name: first}
spec:
  selector: {matchLabels: {app: first}}
  template:
    metadata: {labels: {app: first}}
    spec:
      containers:
      - {name: main, image: "bench.invalid/busybox:host", imagePullPolicy: IfNotPresent, command: [busybox, sleep, 1d]}
"""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("busybox", "unshare", "nsenter")
    section = Section(
        NAME,
        "A host that joins",
        facts=(
            "A second host joins a cluster that has a DaemonSet, fetches the DaemonSet's image from the "
            "first host, and leaves again. Both hosts are simulated with namespaces, and share the same "
            "cores."
        ),
    )
    with folder() as path, Machines(2) as (first, second):
        first.ctl("up")
        first.ctl("image", "from-host", "busybox", "--tag", "bench.invalid/busybox:host")
        (path / "pods.yaml").write_text(PODS)
        first.ctl("create", "-f", str(path / "pods.yaml"))
        samples = [_join(first, second) for _ in range(rounds)]
    ready, running = zip(*samples, strict=True)
    section.rows = [
        Row("Time from `ctl join` until the new node is Ready", "s", ready, [], "", False),
        Row("Time from `ctl join` until a pod runs on the new node", "s", running, [], "", False),
    ]
    return section


def _join(first: Machine, second: Machine) -> tuple[float, float]:
    """Return the seconds until the node is Ready and until its pod is running."""
    command = first.ctl("token", "create").split()
    pods = ("pods", "--field-selector", f"spec.nodeName={second.name}")
    first.ctl("delete", *pods, "--force", "--grace-period=0")  # that of the last round still shows as Running
    with first.start("ctl", "get", *pods, "--no-headers", "--watch") as watch:
        assert watch.stdout is not None
        start = time.monotonic()
        with second.start(*command) as joining:
            while " Running " not in (line := watch.stdout.readline()):
                assert line, watch.communicate()
            running_s = time.monotonic() - start
            output, errors = joining.communicate()
        assert joining.returncode == 0, errors
        watch.terminate()
    second.ctl("leave")
    return float(output.partition("joined in ")[2].split()[0]), running_s
