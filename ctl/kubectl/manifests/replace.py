"""``ctl replace``: replaces objects with those in a file."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from knarr.control.api.serialization.documents import Manifest
from knarr.control.client import Client, errors
from knarr.control.commands.apply import LAST_APPLIED, set_last_applied
from knarr.ctl.client.command import cluster_command, dry_run, filenames, output, save_config, validation
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.client.objects.resources import apply_namespace
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.kubectl.common.prune import Deletion
from knarr.ctl.kubectl.common.raw import send_raw
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import deletion, refuse_with, warn_ignored
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale

if TYPE_CHECKING:
    from knarr.protos.k8s import apps_v1_pb2 as apps


@cluster_command()
@filenames
@dry_run
@output()
@validation
@save_config
@deletion
async def replace(
    context: Context,
    client: Client,
    files: Sequence[str],
    recursive: bool,
    dry_run: str,
    output_format: str,
    validate: str,
    saves: bool,
    force: bool = cli.option("--force", help="Delete and recreate the object, for fields that are immutable."),
    subresource: str | None = cli.option(
        "--subresource",
        type=cli.choice("status", "scale", "ephemeralcontainers"),
        help="Replace only this subresource.",
    ),
    raw: str = cli.option(
        "--raw", default="", metavar="PATH", help="Send the file to this path of Kubernetes' HTTP API."
    ),
    **deletion: Any,
) -> None:
    """Replace objects with those in a file. Fields that the file omits are removed or reset to their defaults."""
    if not files:
        raise CtlError("must specify one of -f and -k")
    rules = Deletion(**deletion)
    if force:
        refuse_with("--force", {"--subresource": subresource, "--raw": raw})
    elif rules.grace_period >= 0 or rules.timeout != Deletion.timeout:
        raise CtlError("--grace-period and --timeout must have --force specified")
    else:
        warn_ignored("without --force", rules.given_flags())
    if raw:
        refuse_with("--raw", {"--dry-run": dry_run != "none", "--output": output_format, "--subresource": subresource})
        warn_ignored("with --raw", {"--save-config": saves, "--validate": validate != "strict"})
        return send_raw(context, "PUT", raw, files)
    if force and dry_run != "none":
        raise CtlError("--dry-run can not be used when --force is set")
    namespace = context.current_namespace()
    explicit = context.namespace is not None

    async def replace_one(manifest: Manifest) -> tuple[Any, str]:
        obj = apply_namespace(manifest.obj, namespace, explicit)
        if saves or LAST_APPLIED in obj.metadata.annotations:
            set_last_applied(obj, manifest.document)
        if force:
            await rules.delete(client, obj, waits=True)
            obj.metadata.resourceVersion = ""
            return await client.create(obj), "replaced"
        if dry_run == "client":
            return obj, "replaced"
        is_dry = dry_run == "server"
        if subresource == "scale":
            await client.update_scale(type(obj), _scale_of(obj), is_dry)
            return obj, "replaced"
        return await client.update(obj, is_dry, subresource or ""), "replaced"

    manifests = read_manifests(files, recursive, validate)
    if force and any(isinstance(manifest.obj, core.PersistentVolumeClaim) for manifest in manifests):
        # A claim stays until the pods that use it are deleted, so all deletions must start before the first wait.
        objects = [apply_namespace(manifest.obj, namespace, explicit) for manifest in manifests]
        for old in objects:
            with suppress(errors.ApiError):  # replace_one tries again, and reports the error
                await rules.start(client, old)
    await write_each(manifests, replace_one, output_format, dry_run)


def _scale_of(obj: apps.Deployment | apps.ReplicaSet | apps.StatefulSet | core.ReplicationController) -> Scale:
    """A Scale with the desired replicas of a workload's manifest."""
    scale = Scale()
    scale.metadata.name, scale.metadata.namespace = obj.metadata.name, obj.metadata.namespace
    scale.spec.replicas = obj.spec.replicas
    return scale
