"""An operator: it makes a CronJob of every CronTab and keeps it so. Run it with the config that ``ctl up`` wrote:

python examples/operator/crontabs.py /var/lib/knarr/config
"""

import asyncio
import sys
from pathlib import Path
from typing import Any

from control.api import kinds, meta
from control.api.codec import to_json
from control.client import Client, Informer, WorkQueue
from protos.k8s.batch_v1_pb2 import CronJob


def cron_job(tab: Any) -> dict[str, Any]:
    """The CronJob that a CronTab asks for. The CronTab owns the job, which therefore goes with it."""
    spec, owner = to_json(tab)["spec"], to_json(meta.owner_reference(tab))
    container = {"name": "task", "image": spec["image"], "command": spec["command"]}
    pod = {"spec": {"containers": [container], "restartPolicy": "Never"}}
    return {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": tab.metadata.name, "ownerReferences": [owner]},
        "spec": {"schedule": spec["cronSpec"], "jobTemplate": {"spec": {"template": pod}}},
    }


async def sync(client: Client, tab: Any) -> None:
    """Make the cluster be as ``tab`` says, whatever it is now."""
    name, namespace = tab.metadata.name, tab.metadata.namespace
    await client.patch(CronJob, name, cron_job(tab), namespace, "apply", field_manager="crontabs", force=True)
    await client.patch(type(tab), name, {"status": {"job": name}}, namespace, subresource="status")
    print(f"{namespace}/{name} runs at {to_json(tab)['spec']['cronSpec']}", flush=True)


async def main(config: Path) -> None:
    """Follow the CronTabs until stopped."""
    async with Client.from_config(config) as client, asyncio.TaskGroup() as tasks:
        await client.learn("crontabs")
        tabs: Informer[Any] = Informer(client, kinds.by_name("crontabs").message)
        changed = WorkQueue()
        tabs.add_handler(lambda old, new: changed.add(meta.key(old if new is None else new)))
        tasks.create_task(tabs.run())
        while True:
            key = await changed.get()
            if (tab := tabs.get(key)) is not None:
                await sync(client, tab)
            changed.done(key)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
