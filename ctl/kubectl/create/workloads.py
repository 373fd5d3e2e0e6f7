"""``ctl create deployment``, ``job`` and ``cronjob``."""

import re
from collections.abc import Sequence

from knarr.containers.image_names import base_name
from knarr.ctl.client.command import dry_run, output, save_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.generators import check_name, check_port
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.kubectl.create.common import create_objects, generator
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import implied_validation
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.meta_v1_pb2 import OwnerReference
from knarr.rpc import blocking_client

MANUAL = {"cronjob.kubernetes.io/instantiate": "manual"}
"""The annotation that marks a Job as created manually from a CronJob."""

words_after_dashes = cli.argument("command", nargs=-1, metavar="[-- COMMAND...]")


@generator("deployment")
@words_after_dashes
def deployment(
    command: Sequence[str],
    name: str = cli.argument(),
    images: Sequence[str] = cli.option(
        "--image", multiple=True, commas=True, required=True, metavar="IMAGE", help="Image of a container; repeatable."
    ),
    replicas: int = cli.option(
        "-r", "--replicas", default=1, show_default=True, metavar="N", help="Number of replicas."
    ),
    port: int | None = cli.option("--port", metavar="N", help="Port that the first container exposes."),
) -> apps.Deployment:
    """Create a deployment: 'ctl create deployment web --image=web --replicas=3 --port=8080'."""
    if not images:
        raise CtlError("--image is required")
    if len(images) > 1 and command:
        raise CtlError("cannot specify multiple --image options and command")
    if replicas < 0:
        raise CtlError(f"--replicas {replicas} is out of range: it cannot be negative")
    obj = apps.Deployment(metadata={"name": check_name(name, "deployment"), "labels": {"app": name}})
    obj.spec.replicas = replicas
    obj.spec.selector.matchLabels["app"] = name
    obj.spec.template.metadata.labels["app"] = name
    containers = obj.spec.template.spec.containers
    containers.extend(core.Container(name=_name_of(image), image=image) for image in images)
    containers[0].command.extend(command)
    if port is not None:
        containers[0].ports.add(containerPort=check_port(port, "--port"))
    return obj


def _name_of(image: str) -> str:
    """A container's name, made from the image's name without registry, path, tag and digest."""
    return re.sub(r"[^-a-z0-9]", "-", base_name(image).lower()).strip("-") or "container"


def _template(template: core.PodTemplateSpec, name: str, image: str, command: Sequence[str], restart: str) -> None:
    template.spec.containers.add(name=check_name(name, "job"), image=image, command=command)
    template.spec.restartPolicy = restart


@cli.command("job")
@words_after_dashes
@dry_run
@output()
@implied_validation
@save_config
def job(
    context: Context,
    command: Sequence[str],
    dry_run: str,
    output_format: str,
    validate: str | None,
    saves: bool,
    name: str = cli.argument(),
    image: str = cli.option("--image", default="", metavar="IMAGE", help="Image to run."),
    source: str = cli.option("--from", default="", metavar="cronjob/NAME", help="CronJob to create the job from."),
) -> None:
    """Create a job: 'ctl create job pi --image=pi -- pi 100', 'ctl create job now --from=cronjob/pi'."""
    if bool(image) == bool(source):
        raise CtlError("either --image or --from must be specified")
    if source and command:
        raise CtlError("cannot specify --from and command")
    obj = batch.Job(metadata={"name": check_name(name, "job")})
    if source:
        blocking_client.run_blocking(_instantiate(context, source, obj))
    else:
        _template(obj.spec.template, name, image, command, "Never")
    create_objects(context, [obj], dry_run, output_format, saves)


async def _instantiate(context: Context, source: str, target: batch.Job) -> None:
    """Fill in ``target`` from the template of the CronJob ``source``. Raises CtlError, ApiError."""
    kind, name = one_object([source])
    if kind.kind != "CronJob":
        raise CtlError(f"--from must be an existing cronjob, not {source}")
    async with context.client(blocking=True) as client:
        owner = await client.get(batch.CronJob, name, namespace=context.current_namespace())
    template = owner.spec.jobTemplate
    target.metadata.labels.update(template.metadata.labels)
    target.metadata.annotations.update({**MANUAL, **template.metadata.annotations})
    target.metadata.ownerReferences.append(
        OwnerReference(apiVersion="batch/v1", kind="CronJob", name=name, uid=owner.metadata.uid, controller=True)
    )
    target.spec.CopyFrom(template.spec)


@generator("cronjob")
@words_after_dashes
def cron_job(
    command: Sequence[str],
    name: str = cli.argument(),
    image: str = cli.option("--image", required=True, metavar="IMAGE", help="Image to run."),
    schedule: str = cli.option(
        "--schedule", required=True, metavar="CRON", help="Schedule in cron format, such as '*/5 * * * *'."
    ),
    restart: str = cli.option(
        "--restart", type=cli.choice("OnFailure", "Never"), default="OnFailure", show_default=True
    ),
) -> batch.CronJob:
    """Create a cron job: 'ctl create cronjob tick --image=busybox --schedule="*/1 * * * *" -- date'."""
    obj = batch.CronJob(metadata={"name": check_name(name, "cronjob")})
    obj.spec.schedule = schedule
    obj.spec.jobTemplate.metadata.name = name
    _template(obj.spec.jobTemplate.spec.template, name, image, command, restart)
    return obj
