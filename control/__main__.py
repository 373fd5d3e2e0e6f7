"""``python -m control COMPONENT``: run one component, such as the apiserver, in a process of its own."""

import argparse
import importlib
import sys
from pathlib import Path
from runpy import run_path

if __name__ == "__main__":  # first, because another package of the same name may shadow an import below
    run_path(str(Path(__file__).parents[1] / "knarr/ours.py"))["check"]("protos", "raftstore")

from knarr.rpc.serving import add_flags, configure_logging, run

COMPONENTS = {
    "apiserver": "the Kubernetes API, with an etcd store",
    "scheduler": "assigns pods to nodes",
    "controllers": "runs controllers, such as those of deployments and services",
    "kubelet": "runs the pods of a node, with a CRI runtime",
    "hollow": "simulates many nodes whose pods run no containers, for testing the control plane",
}


def main(argv: list[str] | None = None) -> None:
    """Parse the command line and run the chosen component until SIGTERM."""
    arguments = sys.argv[1:] if argv is None else argv
    parser = argparse.ArgumentParser(prog="python -m control", description="knarr's control plane and node agent")
    commands = parser.add_subparsers(dest="component", required=True, metavar="COMPONENT")
    chosen = next((word for word in arguments if word in COMPONENTS), None)
    for name, summary in COMPONENTS.items():
        command = commands.add_parser(name, help=summary, description=f"{name}: {summary}")
        if name == chosen:
            module = importlib.import_module(f"control.{name}.main")
            module.add_arguments(command)
            add_flags(command)
    args = parser.parse_args(arguments)
    configure_logging(args.component, args.log_format, args.log_level)
    run(importlib.import_module(f"control.{args.component}.main").serve(args))


if __name__ == "__main__":
    main()
