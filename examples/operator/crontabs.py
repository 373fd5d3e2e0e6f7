"""An operator that maintains a CronJob for each CronTab. Run it with the config that ``ctl up`` wrote:

eval "$(ctl env)"; python crontabs.py "$KNARR_STATE_DIR/config"

It serves all namespaces, unless you name one in a second argument.
"""

import asyncio
import sys
from pathlib import Path
from typing import Any

from knarr.control.api import kinds, meta
from knarr.control.api.codec import to_json
from knarr.control.client import Client, Informer, WorkQueue, errors
from knarr.protos.k8s.batch_v1_pb2 import CronJob


def cron_job(tab: Any) -> dict[str, Any]:
    """The desired CronJob of a CronTab. The CronTab owns it, so they are deleted together."""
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
    """Apply the desired CronJob of ``tab``, regardless of the current state."""
    name, namespace = tab.metadata.name, tab.metadata.namespace
    await client.patch(CronJob, name, cron_job(tab), namespace, "apply", field_manager="crontabs", force=True)
    await client.patch(type(tab), name, {"status": {"job": name}}, namespace, subresource="status")
    print(f"{namespace}/{name} runs at {to_json(tab)['spec']['cronSpec']}", flush=True)


async def main(config: str, namespace: str | None = None) -> None:
    """Watch the CronTabs and their CronJobs until the process is stopped."""
    async with Client.from_config(Path(config)) as client, asyncio.TaskGroup() as tasks:
        await client.learn("crontabs")
        tabs: Informer[Any] = Informer(client, kinds.by_name("crontabs").message, namespace)
        changed = WorkQueue()
        # A CronJob has the same key as its CronTab, so a CronJob that is changed or deleted gets restored.
        for informer in (tabs, Informer(client, CronJob, namespace)):
            informer.add_handler(lambda old, new: changed.add(meta.key(old if new is None else new)))
            tasks.create_task(informer.run())
            await informer.synced()
        while True:
            key = await changed.get()
            try:
                tab = tabs.get(key)
                if tab is not None and not tab.metadata.HasField("deletionTimestamp"):
                    await sync(client, tab)
                changed.forget(key)
            except errors.ApiError as err:
                print(f"{key} will be retried: {err}", flush=True)
                changed.add_rate_limited(key)
            changed.done(key)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
