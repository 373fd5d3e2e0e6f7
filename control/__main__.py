"""``python -m knarr.control COMPONENT``: run one component, such as the apiserver, in a process of its own.

``python -m knarr.control scheduler FLAGS + controllers FLAGS`` runs several in one process, which starts faster.
"""

import argparse
import asyncio
import gc
import importlib
import socket
import sys
from itertools import groupby

from knarr.concurrency.tasks import TaskGroup

if __name__ == "__main__":  # before the imports below
    gc.disable()  # imports create no garbage, and the collections would take a tenth of the start time

from knarr.installation.portable import exit_unless_linux
from knarr.network import cluster_addresses
from knarr.rpc.serving import add_flags, configure_logging, run

POLL_S = 0.01
COMPONENTS = {
    "apiserver": "the Kubernetes API, with an etcd store",
    "scheduler": "assigns pods to nodes",
    "controllers": "runs controllers, such as those of deployments and services",
    "addons": "load balancers, Ingress status and metrics for Kubernetes' own control plane",
    "kubelet": "runs the pods of a node, with a CRI runtime",
    "hollow": "simulates many nodes whose pods run no containers, for testing the control plane",
}


def main(argv: list[str] | None = None) -> None:
    """Parse the command line and run the chosen components until SIGTERM."""
    arguments = sys.argv[1:] if argv is None else argv
    groups = [[*group] for is_separator, group in groupby(arguments, "+".__eq__) if not is_separator]
    first, *others = map(_parse, groups or [[]])
    cluster_addresses.install(first.address_table)
    gc.freeze()
    gc.enable()
    configure_logging(first.component, first.log_format, first.log_level)
    run(_serve_together([first, *others]) if others else first.serve(first))


async def _serve_together(components: list[argparse.Namespace]) -> None:
    async with TaskGroup() as tasks:
        for args in components:
            tasks.create_task(_serve_when_reachable(args), name=args.component)


async def _serve_when_reachable(args: argparse.Namespace) -> None:
    """Wait until the local API server listens, then start the component. This avoids slow connection retries."""
    host, _, port = getattr(args, "server", "").rpartition(":")
    while host == "127.0.0.1" and args.kubeconfig is None:
        with socket.socket() as probe:
            if probe.connect_ex((host, int(port))) == 0:
                break
        await asyncio.sleep(POLL_S)
    await args.serve(args)


def _parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m knarr.control", description="knarr's control plane and node agent")
    commands = parser.add_subparsers(dest="component", required=True, metavar="COMPONENT")
    selected = next((word for word in arguments if word in COMPONENTS), None)
    if selected == "kubelet":
        exit_unless_linux("the kubelet")
    for name, summary in COMPONENTS.items():
        command = commands.add_parser(name, help=summary, description=f"{name}: {summary}")
        if name == selected:
            module = importlib.import_module(f"knarr.control.{name}.main")
            module.add_arguments(command)
            add_flags(command)
            cluster_addresses.add_flag(command)
            command.set_defaults(serve=module.serve)
    return parser.parse_args(arguments)


if __name__ == "__main__":
    main()
