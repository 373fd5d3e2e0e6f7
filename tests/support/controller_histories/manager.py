"""Runs ``python -m knarr.control`` with two settings for which only kube-controller-manager has flags.

Autoscalers are evaluated every three seconds. There is no leader election, because a lost lease would restart the
controllers.
"""

import argparse
from functools import partial

from knarr.control.__main__ import main
from knarr.control.client.flags import client_of
from knarr.control.controllers import main as manager
from knarr.control.controllers.autoscaling.autoscaler import AutoscalerController


async def serve(args: argparse.Namespace) -> None:
    async with client_of(args, "kube-controller-manager") as client:
        await manager.run_all(client, args)


if __name__ == "__main__":
    manager.SELECTABLE["horizontal-pod-autoscaler"] = (partial(AutoscalerController, sync_s=3),)
    manager.serve = serve
    main()
