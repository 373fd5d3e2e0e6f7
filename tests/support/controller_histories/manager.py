"""Runs ``python -m knarr.control`` with two settings for which only Kubernetes' programs have flags.

Autoscalers are evaluated every three seconds. There is no leader election, because on a busy host a lost lease would
stop the controllers or the scheduler.
"""

import argparse
from functools import partial

from knarr.control.__main__ import main
from knarr.control.client.flags import client_of
from knarr.control.controllers import main as manager
from knarr.control.controllers.autoscaling.autoscaler import AutoscalerController
from knarr.control.scheduler import main as scheduler
from knarr.control.scheduler.scheduler import Scheduler


async def serve(args: argparse.Namespace) -> None:
    async with client_of(args, "kube-controller-manager") as client:
        await manager.run_all(client, args)


async def schedule(args: argparse.Namespace) -> None:
    async with client_of(args, "kube-scheduler") as client:
        await Scheduler(client, args.scheduler_name).run()


if __name__ == "__main__":
    manager.SELECTABLE["horizontal-pod-autoscaler"] = (partial(AutoscalerController, sync_s=3),)
    manager.serve = serve
    scheduler.serve = schedule
    main()
