"""``python -m tests.soak``: a cluster on three failing machines (root). The same seed produces the same faults."""

import argparse
import asyncio
import random
import signal
import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))  # tests/ is not a package: import this directory as ``soak``

from soak import faults, growth, load
from soak.load import NAMESPACE, REPLICAS, Ledger

from knarr.control.client import Client
from knarr.ctl.lab.cluster import Cluster
from knarr.ctl.lib.printing.table import render
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

SETTLES_S = 240.0


async def run(cluster: Cluster, seconds: float, seed: int, kinds: list[str]) -> list[str]:
    """Perform one run, print its figures, and return the violations."""
    ledger = Ledger()
    samples = growth.new_samples()
    end = asyncio.Event()
    async with cluster.client() as client, asyncio.TaskGroup() as clients:
        address = await load.deploy(client)
        work = {
            load.write(client, ledger): 0.05,
            load.run_jobs(client, ledger): 15.0,
            load.roll(client, ledger): 20.0,
            load.ask(address, ledger): 0.1,
        }
        for once, every_s in work.items():
            clients.create_task(load.repeat(once, every_s, end))
        clients.create_task(growth.watch(cluster.layout, samples, end))
        start = time.monotonic()
        try:
            injected = await faults.inject_faults(cluster, client, ledger, random.Random(seed), start + seconds, kinds)
        finally:
            end.set()
    _print(injected, ledger, samples, time.monotonic() - start)
    return [*ledger.wrong, *await check(cluster, ledger), *growth.grown(samples)]


def _print(happened: list[faults.Fault], ledger: Ledger, samples: growth.Samples, took_s: float) -> None:
    print(f"\n{took_s:.0f} s, times in seconds:\n")
    print(render(faults.HEADER, [*faults.rows(happened, ledger)]))
    fault_free = [
        good for at, good in ledger.requests if not any(fault.began <= at <= fault.recovered for fault in happened)
    ]
    print(f"requests without a fault: {fault_free.count(False)} of {len(fault_free)} failed")
    writes = [good for _, good in ledger.writes]
    print(f"writes: {writes.count(True)} acknowledged, {writes.count(False)} refused or without a response")
    print(f"{ledger.rollouts} rollouts, {ledger.jobs} jobs\n")
    header = ("ON MACHINE A", "MIB AFTER A THIRD", "AT THE END", "DESCRIPTORS", "AT THE END")
    rows = growth.rows(samples)
    print(render(header, [(name, f"{m >> 10}", f"{now >> 10}", str(f), str(g)) for name, m, now, f, g in rows]))


async def check(cluster: Cluster, ledger: Ledger) -> list[str]:
    """Return the violated guarantees, including duplicate objects and addresses."""
    violations = []
    for machine in "abc":
        stored = cluster.ctl("get", "configmaps", "-l", "soak", "-o", "name", machine=machine).split()
        names = {name.partition("/")[2] for name in stored}
        violations += [f"{name} is lost on {machine}" for name in ledger.there if name not in names]
        violations += [f"{name} is back on {machine}" for name in ledger.gone & names]
        violations += [f"{machine} lists an object twice"] if len(names) < len(stored) else []
    async with cluster.client() as client:
        violations += await _settled(client)
        pods = [pod for pod in (await client.list(core.Pod)).items if pod.status.phase == "Running"]
        services = (await client.list(core.Service)).items
        nodes = (await client.list(core.Node)).items
        allocated = {
            "pod address": [pod.status.podIP for pod in pods if not pod.spec.hostNetwork],
            "service address": [
                service.spec.clusterIP for service in services if service.spec.clusterIP not in ("", "None")
            ],
            "range of pods": [node.spec.podCIDR for node in nodes],
        }
        for what, values in allocated.items():
            violations += [
                f"{what} {value} was given {count} times" for value, count in Counter(values).items() if count > 1
            ]
    return violations


async def _settled(client: Client) -> list[str]:
    """Wait until the deployment has its pods, and no others."""
    deadline = time.monotonic() + SETTLES_S
    while True:
        all_pods = (await client.list(core.Pod, NAMESPACE, label_selector="soak=web")).items
        pods = [pod for pod in all_pods if pod.status.phase != "Failed"]  # pods evicted by disk pressure remain listed
        deployment = await client.get(apps.Deployment, "web", NAMESPACE)
        if len(pods) == REPLICAS == deployment.status.availableReplicas:
            return []
        if time.monotonic() > deadline:
            return [f"the deployment has {len(pods)} pods, {deployment.status.availableReplicas} available"]
        await asyncio.sleep(1)


def main() -> None:
    """Run and print the report. Exit with status 1 if a guarantee was violated."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--seconds", type=float, default=3600, help="length of the run (%(default)s)")
    parser.add_argument("--seed", type=int, default=0, help="decides the faults (%(default)s)")
    parser.add_argument("--fault", action="append", choices=[*faults.LASTS_S], help="only this kind; repeatable")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # clean up too
    with faults.with_small_disk() as cluster:
        cluster.ctl("image", "from-host", "busybox", "--tag", load.IMAGE)
        violations = asyncio.run(run(cluster, options.seconds, options.seed, options.fault or [*faults.LASTS_S]))
    for violation in violations[:20]:
        print("WRONG:", violation)
    print(
        "no lost writes, no duplicates, no resource growth"
        if not violations
        else f"{len(violations)} guarantees were violated"
    )
    sys.exit(bool(violations))


if __name__ == "__main__":
    main()
