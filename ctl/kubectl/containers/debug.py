"""``ctl debug``: starts a debugging container in a pod or on a node."""

import random
from collections.abc import Sequence

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.debug_containers import PROFILES, copy_of, ephemeral_container_patch, node_debug_pod
from knarr.ctl.client.objects.generators import parse_pairs
from knarr.ctl.client.objects.pods import container_of
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.kubectl.containers.attach_session import attach_or_print_log, wait_until_started
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core

LETTERS = "bcdfghjklmnpqrstvwxz2456789"
"""The characters for random name suffixes. Vowels are excluded so that no words appear."""


@cluster_command(in_loop=True)
async def debug(
    context: Context,
    client: Client,
    name: str = cli.argument(metavar="POD|node/NODE"),
    arguments: Sequence[str] = cli.argument(nargs=-1, metavar="[-- COMMAND...]"),
    image: str = cli.option("--image", default="", metavar="IMAGE", help="Image of the debugging container."),
    container_name: str = cli.option(
        "-c", "--container", default="", metavar="NAME", help="Name of the debugging container."
    ),
    target: str = cli.option("--target", default="", metavar="CONTAINER", help="Container whose processes to share."),
    copy_to: str = cli.option("--copy-to", default="", metavar="NAME", help="Debug a copy of the pod with this name."),
    share_processes: bool = cli.option(
        "--share-processes/--no-share-processes",
        default=True,
        help="With --copy-to: share processes between containers.",
    ),
    env: Sequence[str] = cli.option(
        "--env", multiple=True, metavar="KEY=VALUE", help="Environment variable, as NAME=VALUE; repeatable."
    ),
    pull_policy: str | None = cli.option("--image-pull-policy", type=cli.choice("Always", "IfNotPresent", "Never")),
    profile: str = cli.option(
        "--profile",
        type=cli.choice(*PROFILES),
        default="general",
        help="Security profile. Use sysadmin for a privileged container.",
    ),
    stdin: bool = cli.option("-i", "--stdin", help="Keep stdin open, and attach to the container."),
    tty: bool = cli.option("-t", "--tty", help="Allocate a terminal for the container."),
    attach: bool | None = cli.option(
        "--attach/--no-attach", default=None, help="Attach to the container when it runs (default with -i)."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Print only the container's output."),
) -> None:
    """Add a debugging container to a running pod: 'ctl debug POD -it --image=busybox'. With --copy-to, add it to a copy
    of the pod. To debug a node: 'ctl debug node/NODE -it --image=busybox'."""
    kind, name = one_object([name], default="pods")
    if kind.native not in ("Pod", "Node"):
        raise CtlError(f'"{kind.api_version}, Kind={kind.kind}" not supported by debug')
    if not (image or (copy_to and arguments)):
        raise CtlError(
            "you must specify --image" + (" or command arguments" if copy_to else " when not using --copy-to")
        )
    debugger = core.Container(
        name=container_name,
        image=image or None,
        command=arguments,
        env=[core.EnvVar(name=key, value=value) for key, value in parse_pairs(env, "--env").items()],
        imagePullPolicy=pull_policy,
    )
    if stdin:
        debugger.stdin = True
    if tty:
        debugger.tty = True
    if kind.native == "Node":
        await client.get(core.Node, name)
        debugger.name = debugger.name or "debugger"
        pod = await client.create(node_debug_pod(name, debugger, profile), namespace=context.current_namespace())
        if not quiet:
            cli.echo(f"Creating debugging pod {pod.metadata.name} with container {debugger.name} on node {name}.")
    else:
        pod = await client.get(core.Pod, name, namespace=context.current_namespace())
        if target and not quiet:
            cli.echo(f'Targeting container "{target}".')
        if not debugger.name and image:
            debugger.name = f"debugger-{''.join(random.choices(LETTERS, k=5))}"
            if not quiet:
                cli.echo(f"Defaulting debug container name to {debugger.name}.")
        if copy_to:
            debugger.name = debugger.name or container_of(pod, "")
            pod = await client.create(copy_of(pod, copy_to, debugger, share_processes, profile))
        else:
            patch = ephemeral_container_patch(pod, debugger, target, profile)
            pod = await client.patch(
                core.Pod, name, patch, pod.metadata.namespace, patch_type="strategic", subresource="ephemeralcontainers"
            )
    if stdin if attach is None else attach:
        await wait_until_started(client, pod, debugger.name)
        if tty and not quiet:
            cli.echo("If you don't see a command prompt, try pressing enter.", err=True)
        await attach_or_print_log(client, pod, debugger.name, stdin, tty, stays=True)
