"""``python -m tests.soak.pods CYCLES``: create and delete pods, and check that no component keeps growing."""

import asyncio
import sys
import time
from statistics import linear_regression

from knarr import Client, Cluster
from knarr.control.api.codec import from_json
from knarr.control.apiserver.objects.event_leases import EVENTS_MAX
from knarr.protos.k8s import core_v1_pb2 as core
from tests.soak import growth

AT_ONCE, SAMPLE_EVERY = 10, 200
GROWTH_MAX_KIB = 512
"""Per SAMPLE_EVERY pods, after WARM_UP. The store is exempt: it holds hours of history."""
WARM_UP = EVENTS_MAX // 4
"""Each pod has four events. After this many pods, the API server's events and all other caches are at their limits."""


async def cycle(client: Client, number: int) -> None:
    """Run a pod with a name of its own until it is ready, and delete it."""
    name = f"pod-{number}"
    container = {"name": "main", "image": "busybox:host", "command": ["sleep", "600"], "imagePullPolicy": "Never"}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 0}
    metadata = {"name": name, "namespace": "default", "labels": {"run": name}}
    await client.create(from_json({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
    async with asyncio.timeout(300):
        while (await client.get(core.Pod, name, namespace="default")).status.phase != "Running":  # noqa: ASYNC110
            await asyncio.sleep(0.2)
    await client.delete(core.Pod, name, namespace="default")


async def run(cluster: Cluster, cycles: int) -> growth.Samples:
    samples = growth.new_samples()
    start = time.monotonic()
    async with cluster.client() as client:
        for first in range(0, cycles, AT_ONCE):
            await asyncio.gather(*(cycle(client, number) for number in range(first, first + AT_ONCE)))
            if (first + AT_ONCE) % SAMPLE_EVERY == 0:
                growth.sample(cluster.layout, samples)
                sizes = ", ".join(f"{name} {series[-1][0] / 1024:.1f}" for (name, _), series in sorted(samples.items()))
                print(f"{first + AT_ONCE} pods, {time.monotonic() - start:.0f} s, MiB: {sizes}", flush=True)
    return samples


def main() -> int:
    cycles = int(sys.argv[1])
    if cycles < 2 * WARM_UP:
        sys.exit(f"use at least {2 * WARM_UP} pods: memory grows until the caches are full, and then fluctuates")
    with Cluster() as cluster:
        cluster.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
        samples = asyncio.run(run(cluster, cycles))
    slopes = {}
    for (name, _), series in sorted(samples.items()):
        last = [memory for memory, _ in series[WARM_UP // SAMPLE_EVERY :]]
        slopes[name] = linear_regression(range(len(last)), last).slope
        print(f"{name}: {slopes[name]:.0f} KiB per {SAMPLE_EVERY} pods")
    return int(any(slope > GROWTH_MAX_KIB for name, slope in slopes.items() if name != "store"))


if __name__ == "__main__":
    sys.exit(main())
