"""``ctl create``: creates objects from a file or, for common kinds, from flags."""

from collections.abc import Sequence

from knarr.ctl.client.command import dry_run, filenames, output, resolve_files, save_config, validation
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.definitions import definitions_first
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.kubectl.create.common import create_objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
lazy from knarr.ctl.client.objects.manifests import read_manifests
lazy from knarr.ctl.kubectl.common.raw import send_raw


@cli.command("create")
@filenames
@dry_run
@output()
@validation
@save_config
def from_files(
    context: Context,
    files: Sequence[str],
    recursive: bool,
    kustomization: str,
    dry_run: str,
    output_format: str,
    validate: str,
    saves: bool,
    selector: str = cli.option(
        "-l", "--selector", default="", metavar="LABELS", help="Label selector, such as app=web."
    ),
    raw: str = cli.option(
        "--raw", default="", metavar="PATH", help="Send the file to this path of Kubernetes' HTTP API."
    ),
) -> None:
    """Create objects: 'ctl create -f FILE', or a kind, its name and flags: 'ctl create deployment web --image=web'."""
    files = resolve_files(files, kustomization)
    if not files:
        raise CtlError(f"must specify one of -f and -k, or a kind: see '{context.program.name} create -h'")
    if raw:
        refuse_with("--raw", {"--dry-run": dry_run != "none", "--output": output_format, "--selector": selector})
        warn_ignored("with --raw", {"--save-config": saves, "--validate": validate != "strict"})
        return send_raw(context, "POST", raw, files)
    with KindDiscovery(context):
        manifests = definitions_first(read_manifests(files, recursive, validate, selector))
        if not manifests:
            raise CtlError("no objects passed to create")
        objects = [manifest.obj for manifest in manifests]
        documents = [manifest.document for manifest in manifests] if saves else []
        create_objects(context, objects, dry_run, output_format, saves, documents)


create = cli.Group(
    str(from_files.text),
    {
        "clusterrole": "knarr.ctl.kubectl.create.rbac:cluster_role",
        "clusterrolebinding": "knarr.ctl.kubectl.create.rbac:cluster_role_binding",
        "configmap": "knarr.ctl.kubectl.create.configuration:config_map",
        "cronjob": "knarr.ctl.kubectl.create.workloads:cron_job",
        "deployment": "knarr.ctl.kubectl.create.workloads:deployment",
        "ingress": "knarr.ctl.kubectl.create.ingress:ingress",
        "ingressclass": "knarr.ctl.kubectl.create.ingress:ingress_class",
        "job": "knarr.ctl.kubectl.create.workloads:job",
        "namespace": "knarr.ctl.kubectl.create.configuration:namespace",
        "poddisruptionbudget": "knarr.ctl.kubectl.create.limits:disruption_budget",
        "priorityclass": "knarr.ctl.kubectl.create.limits:priority_class",
        "quota": "knarr.ctl.kubectl.create.limits:quota",
        "role": "knarr.ctl.kubectl.create.rbac:role",
        "rolebinding": "knarr.ctl.kubectl.create.rbac:role_binding",
        "secret": "knarr.ctl.kubectl.create.secrets:secret",
        "service": "knarr.ctl.kubectl.create.services:service",
        "serviceaccount": "knarr.ctl.kubectl.create.configuration:service_account",
        "token": "knarr.ctl.kubectl.create.tokens:token",
    },
    aliases={
        "cj": "cronjob",
        "cm": "configmap",
        "deploy": "deployment",
        "ing": "ingress",
        "ns": "namespace",
        "pc": "priorityclass",
        "pdb": "poddisruptionbudget",
        "resourcequota": "quota",
        "sa": "serviceaccount",
        "svc": "service",
    },
    default_command=from_files,
)
