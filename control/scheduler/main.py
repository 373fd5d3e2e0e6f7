"""The entry point of ``python -m knarr.control scheduler``. Only the elected leader schedules pods."""

import argparse

from knarr.control.client import Client, LeaderElector
from knarr.control.client.election import identity_of
from knarr.control.client.flags import add_client_flags, client_of
from knarr.control.scheduler.metrics import SchedulerMetrics
from knarr.control.scheduler.scheduler import NAME, Scheduler
from knarr.rpc.metrics_server import metrics_server
from knarr.rpc.serving import running

LEASE = "kube-scheduler"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the command-line flags of the ``scheduler`` command."""
    add_client_flags(parser)
    parser.add_argument(
        "--listen", default="127.0.0.1:10259", help="address of the gRPC health service and of /metrics (plaintext)"
    )
    parser.add_argument("--scheduler-name", default=NAME, help="schedule pods that have this spec.schedulerName")


async def serve(args: argparse.Namespace) -> None:
    """Take part in the leader election, and schedule while leading. Runs until canceled."""
    metrics = SchedulerMetrics()
    async with (
        client_of(args, "kube-scheduler") as client,
        running(metrics_server(metrics.describe), listen=[], insecure=[args.listen]),
    ):
        await elect(client, args, metrics)


async def elect(client: Client, args: argparse.Namespace, metrics: SchedulerMetrics | None = None) -> None:
    """Schedule whenever this process is the leader."""
    elector = LeaderElector(client, LEASE, identity_of(args.listen))
    await elector.run(lambda: Scheduler(client.checked(elector.check), args.scheduler_name, metrics=metrics).run())
