"""``ctl create``: creates objects from a file or, for common kinds, from flags."""

from collections.abc import Sequence

from ctl.client.command import dry_run, filenames, output, resolve_files, save_config, validation
from ctl.client.context import Context
from ctl.client.objects.definitions import definitions_first
from ctl.client.objects.discovery import KindDiscovery
from ctl.client.objects.manifests import read_manifests
from ctl.lib.errors import CtlError
from ctl.lib.parsing import cli
from ctl.lib.parsing.flags import refuse_with, warn_ignored
from ctl.verbs.create.common import create_objects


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
        raise CtlError("must specify one of -f and -k, or a kind: see 'ctl create -h'")
    if raw:
        from ctl.verbs.common.raw import send_raw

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
        "clusterrole": "ctl.verbs.create.rbac:cluster_role",
        "clusterrolebinding": "ctl.verbs.create.rbac:cluster_role_binding",
        "configmap": "ctl.verbs.create.configuration:config_map",
        "cronjob": "ctl.verbs.create.workloads:cron_job",
        "deployment": "ctl.verbs.create.workloads:deployment",
        "ingress": "ctl.verbs.create.ingress:ingress",
        "ingressclass": "ctl.verbs.create.ingress:ingress_class",
        "job": "ctl.verbs.create.workloads:job",
        "namespace": "ctl.verbs.create.configuration:namespace",
        "poddisruptionbudget": "ctl.verbs.create.limits:disruption_budget",
        "priorityclass": "ctl.verbs.create.limits:priority_class",
        "quota": "ctl.verbs.create.limits:quota",
        "role": "ctl.verbs.create.rbac:role",
        "rolebinding": "ctl.verbs.create.rbac:role_binding",
        "secret": "ctl.verbs.create.secrets:secret",
        "service": "ctl.verbs.create.services:service",
        "serviceaccount": "ctl.verbs.create.configuration:service_account",
        "token": "ctl.verbs.create.tokens:token",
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
