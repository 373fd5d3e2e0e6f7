"""``minikube addons``, for the add-ons whose work knarr's own components do."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from knarr.control.api.networking.ingress import CONTROLLER
from knarr.control.client import errors
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.minikube import profiles
from knarr.protos.k8s.networking_v1_pb2 import IngressClass

BUILT_IN = ("dashboard", "default-storageclass", "ingress", "metrics-server", "storage-provisioner")


def check(context: Context, names: Sequence[str]) -> None:
    """Raise CtlError if one of the add-ons is not built in."""
    if missing := [name for name in names if name not in BUILT_IN]:
        known = ", ".join(BUILT_IN)
        raise CtlError(f"the add-on {missing[0]} is missing; there are {known}\n{context.program.install_advice}")


def install(cluster: LocalCluster, name: str) -> None:
    """Enable a built-in add-on. Only ``ingress`` needs a change: manifests for minikube use the class ``nginx``."""

    async def create_class() -> None:
        async with client_of(cluster) as client:
            with suppress(errors.AlreadyExists):
                await client.create(IngressClass(metadata={"name": "nginx"}, spec={"controller": CONTROLLER}))

    if name == "ingress":
        asyncio.run(create_class())
    cli.inform(f"* The '{name}' addon is enabled. It is built into knarr, and has no pods of its own.")


@cli.command()
def enable(context: Context, name: str = cli.argument(metavar="ADDON")) -> None:
    """Enable an add-on."""
    check(context, [name])
    install(profiles.running(context), name)


@cli.command("list")
def list_(context: Context) -> None:
    """List the add-ons, which are always enabled."""
    cli.echo("\n".join(f"{name}: enabled" for name in BUILT_IN))


addons = cli.Group("Enable or list add-ons.", {"enable": enable, "list": list_})
