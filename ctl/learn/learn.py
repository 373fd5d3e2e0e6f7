"""``ctl learn check``: checks the solutions to the tasks of the lessons in docs/learn."""

from collections.abc import AsyncIterator, Callable

from knarr.control.api import errors
from knarr.control.api.meta import condition_is, pod_is_ready
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import authorization_v1_pb2 as authorization
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream

Findings = AsyncIterator[tuple[bool, str]]
"""The requirements of a task, in order, and whether each holds."""


async def _permissions(client: Client, namespace: str) -> Findings:
    async def may(verb: str, resource: str, scope: str) -> bool:
        attributes = {"verb": verb, "resource": resource, "namespace": scope}
        spec = {"user": "bob", "groups": ["system:authenticated"], "resourceAttributes": attributes}
        return (await client.create(authorization.SubjectAccessReview(spec=spec))).status.allowed

    yield await may("list", "pods", ""), "bob may list the pods of all namespaces"
    yield not await may("delete", "pods", namespace), "bob may not delete pods"
    yield not await may("get", "secrets", namespace), "bob may not read secrets"


async def _volume(client: Client, namespace: str) -> Findings:
    pod = await client.get(core.Pod, "reader", namespace)
    claims = {volume.name: volume.volumeSource.persistentVolumeClaim for volume in pod.spec.volumes}
    claims = {name: claim for name, claim in claims.items() if claim.claimName == "notes"}
    mounts = [mount for container in pod.spec.containers for mount in container.volumeMounts if mount.name in claims]
    yield bool(mounts), "the pod reader mounts the claim notes"
    yield all(mount.readOnly or claims[mount.name].readOnly for mount in mounts), "it cannot write there"
    yield pod.status.phase in ("Running", "Succeeded"), "it has started without an error"
    log = client.log(stream.LogRequest(target=stream.ContainerRef(namespace=namespace, pod="reader")))
    yield b"timber" in b"".join([chunk.data async for chunk in log]), "it has printed the notes"


async def _operator(client: Client, namespace: str) -> Findings:
    job = await client.get(batch.CronJob, "hello", namespace)
    yield job.spec.concurrencyPolicy == "Forbid", "the CronJob hello has the concurrencyPolicy Forbid"
    writers = {entry.manager for entry in job.metadata.managedFields if b"f:concurrencyPolicy" in entry.fieldsV1.Raw}
    yield "crontabs" in writers, "the operator has set it"


async def _second_machine(client: Client, namespace: str) -> Findings:
    nodes = await _nodes_of_far_deployment(client, namespace)
    yield bool(nodes), "the deployment far has a ready pod"
    yield all(node.metadata.name == "b" for node in nodes), "it runs on the node b"
    yield await _selects_disk(client, namespace), "the deployment selects nodes by the label disk=fast"


async def _lost_machine(client: Client, namespace: str) -> Findings:
    node = await client.get(core.Node, "b")
    yield not condition_is(node.status.conditions, "Ready"), "the node b is not Ready"
    yield bool(await _nodes_of_far_deployment(client, namespace)), "the deployment far has a ready pod on another node"
    yield await _selects_disk(client, namespace), "the deployment selects nodes by the label disk=fast"


async def _selects_disk(client: Client, namespace: str) -> bool:
    deployment = await client.get(apps.Deployment, "far", namespace)
    return deployment.spec.template.spec.nodeSelector.get("disk") == "fast"


async def _nodes_of_far_deployment(client: Client, namespace: str) -> list[core.Node]:
    """Return the ready nodes that run ready pods of the Deployment named ``far``."""
    pods = (await client.list(core.Pod, namespace, label_selector="app=far")).items
    names = {pod.spec.nodeName for pod in pods if pod_is_ready(pod) and not pod.metadata.HasField("deletionTimestamp")}
    nodes = (await client.list(core.Node)).items
    return [node for node in nodes if node.metadata.name in names and condition_is(node.status.conditions, "Ready")]


TASKS: dict[str, Callable[[Client, str], Findings]] = {
    "11": _permissions,
    "12": _volume,
    "13": _operator,
    "14": _second_machine,
    "15": _lost_machine,
}


@cluster_command()
async def check(context: Context, client: Client, lesson: str = cli.argument(type=cli.choice(*TASKS))) -> None:
    """Check your solution to the task of a lesson: 'ctl learn check 11'. This changes nothing.

    Exit code 1 until the task is solved.
    """
    try:
        async for holds, requirement in TASKS[lesson](client, context.current_namespace()):
            cli.inform(f"{'ok:     ' if holds else 'not yet:'} {requirement}")
            if not holds:
                raise Failure(1)
    except errors.NotFound as err:
        cli.inform(f"not yet: {err.message}")
        raise Failure(1) from err
    cli.echo(f"The task of lesson {lesson} is solved.")


learn = cli.Group("Work with the lessons in docs/learn: 'ctl learn check 11'.", {"check": check})
