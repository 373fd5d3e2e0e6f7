"""Power cuts and kills under load: acknowledged requests survive, and the others leak nothing.

``KNARR_CHAOS_CUTS`` and ``KNARR_CHAOS_KILLS`` set the number of random crashes, ``KNARR_CHAOS_SEED`` their seed.
Without any of them, the seed is fixed.
"""

import itertools
import json
import os
import random
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import grpc
import pytest
import requests
import urllib3
from support import crash_host
from support.crash_host import Host
from support.crash_workload import BASE, SCENARIOS, Workload, base_archive
from support.ptrace import USES_PTRACE
from support.waiting import until

CUTS = int(os.environ.get("KNARR_CHAOS_CUTS", "1"))
KILLS = int(os.environ.get("KNARR_CHAOS_KILLS", "4"))
KILLS_PER_ROUND = 4
INTERRUPTED = (OSError, AssertionError, grpc.RpcError, requests.RequestException, urllib3.exceptions.HTTPError)

pytestmark = pytest.mark.skipif(
    not crash_host.is_supported(), reason="needs root, a loop device, e2fsprogs and busybox"
)


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with closing(Host()) as host:
        host.boot()
        host.start()
        with host.client() as api:
            api.import_image_from_data(base_archive(), repository=BASE)
            host.usual_warnings = api.info()["Warnings"] if USES_PTRACE else None
        yield host


@pytest.fixture
def dice() -> random.Random:
    is_long_run = {"KNARR_CHAOS_CUTS", "KNARR_CHAOS_KILLS"} & os.environ.keys()
    seed = int(os.environ.get("KNARR_CHAOS_SEED", random.randrange(10**6) if is_long_run else 1))
    print(f"KNARR_CHAOS_SEED={seed}")
    return random.Random(seed)


def reboot_and_check(host: Host, workload: Workload) -> None:
    host.boot()
    host.start()
    workload.check()
    workload.clear()


@pytest.mark.timeout(300)
def test_every_kind_of_request_survives_a_power_cut_right_after_its_response(host: Host) -> None:
    workload = Workload(host)
    for last_step in [workload.prepare(scenario) for scenario in SCENARIOS]:
        last_step()
    host.cut_power()
    reboot_and_check(host, workload)


@pytest.mark.timeout(300 + 60 * CUTS)
def test_power_cuts_at_random_points_lose_nothing_that_was_acknowledged(host: Host, dice: random.Random) -> None:
    for _ in range(CUTS):
        workload = Workload(host)
        cut_during_workload(workload, dice.sample(SCENARIOS, len(SCENARIOS)), dice.randrange(16), dice.random() ** 3)
        reboot_and_check(host, workload)


def cut_during_workload(workload: Workload, scenarios: list[str], request_number: int, delay: float) -> None:
    """Cut the power ``delay`` tenths of a second after the request with this number has begun."""
    numbers = itertools.count()
    is_due = threading.Event()
    workload.on_request = lambda: is_due.set() if next(numbers) == request_number else None

    def work() -> None:
        try:
            for scenario in scenarios:
                workload.prepare(scenario)()
        except Exception:
            if not workload.is_cut.is_set():
                raise
        finally:
            is_due.set()

    with ThreadPoolExecutor(1) as thread:
        working = thread.submit(work)
        is_due.wait()
        time.sleep(delay / 10)
        workload.is_cut.set()
        workload.host.cut_power()
        working.result()


@pytest.mark.timeout(300)
@pytest.mark.parametrize(("isolation", "nodes"), [("namespaces", 1), ("ptrace", 2)])
def test_a_new_cluster_comes_back_after_a_power_cut_with_its_objects_and_volumes(isolation: str, nodes: int) -> None:
    script = "[ -e /data/file ] || echo first | dd of=/data/file conv=fsync status=none; echo written; sleep 600"
    container = {"name": "writer", "image": BASE, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
    container |= {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    pod = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "writer"}}]}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    items = [
        {"apiVersion": "v1", "kind": kind, "metadata": {"name": "writer"}, "spec": spec}
        for kind, spec in (("PersistentVolumeClaim", claim), ("Pod", pod))
    ]
    with closing(Host()) as host:

        def ctl(*words: str) -> str:
            variables = f"HOME={host.disk}", f"KNARR_ISOLATION={isolation}"
            return host.run(
                "env", *variables, sys.executable, "-m", "knarr.ctl", f"--state-dir={host.disk}/state", *words
            )

        def has_written() -> bool:
            with suppress(AssertionError):  # the container has not started
                return "written" in ctl("logs", "writer") and bool(ctl("exec", "writer", "--", "cat", "/data/file"))
            return False

        (host.base / "base.tar").write_bytes(base_archive())
        (host.base / "objects.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        host.boot()
        try:
            ctl("up", f"--nodes={nodes}")
            ctl("image", "import", str(host.base / "base.tar"), BASE)
            ctl("container", "run", "--detach", "--name=sleeper", "--pull=never", BASE, "sleep", "600")
            ctl("apply", "-f", str(host.base / "objects.json"))
            until(has_written)
            ctl("exec", "writer", "--", "sh", "-c", "echo second | dd of=/data/file conv=fsync status=none")
            kept = {
                name: host.path(name).read_bytes() for name in ("state/up.json", "state/pki/ca.key", "state/kubeconfig")
            }
            host.cut_power()
            host.boot()
            assert {name: host.path(name).read_bytes() for name in kept} == kept
            ctl("up")
            until(has_written)
            assert ctl("exec", "writer", "--", "cat", "/data/file") == "second\n"
            ctl("container", "start", "sleeper")
            assert ctl("container", "exec", "sleeper", "cat", "/seed/file") == "seed"
        finally:
            ctl("down", "--purge")


@pytest.mark.timeout(300 + 30 * KILLS)
def test_after_kills_of_engine_and_runtime_a_container_exists_fully_or_not_at_all(
    host: Host, dice: random.Random
) -> None:
    for _ in range(0, KILLS, KILLS_PER_ROUND):
        workloads = [Workload(host) for _ in range(3)]
        is_over = threading.Event()
        with ThreadPoolExecutor(len(workloads)) as threads:
            running = [threads.submit(churn, load, random.Random(dice.random()), is_over) for load in workloads]
            try:
                for _ in range(KILLS_PER_ROUND):
                    kill_one(host, dice)
            finally:
                is_over.set()
        for thread, workload in zip(running, workloads, strict=True):
            thread.result()
            workload.check()
        workloads[0].clear()


def churn(workload: Workload, dice: random.Random, is_over: threading.Event) -> None:
    while not is_over.wait(0.02):
        with suppress(*INTERRUPTED):
            workload.api.ping()
            workload.prepare(dice.choice(("remove", "remove", "remove", "create", "restart", "remove_volume")))()


def kill_one(host: Host, dice: random.Random) -> None:
    with host.client() as api:
        api.ping()  # returns once the engine serves
    time.sleep(dice.uniform(0, 0.6))
    host.kill(victim := dice.choice(("knarr.cri_runtime.engine", "knarr.cri_runtime.engine", "knarr.cri_runtime")))
    if victim == "knarr.cri_runtime":
        host.start(with_registry=False)
