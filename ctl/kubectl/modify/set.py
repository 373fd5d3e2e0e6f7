"""``ctl set``: changes images, variables, resources and service accounts of workloads, and selectors of services."""

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, dry_run, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.generators import parse_pair, parse_pairs, parse_selector
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.client.objects.targets import Target, find_targets, selection
from knarr.ctl.kubectl.common.bulk_write import write_each, write_local
from knarr.ctl.kubectl.common.update_retry import update
from knarr.ctl.kubectl.create.rbac import SUBJECTS, subjects_of
from knarr.ctl.kubectl.modify.label import split_changes
from knarr.ctl.lib.console.envfiles import env_lines
from knarr.ctl.lib.console.text_files import read_stdin
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import expected_version, local, refuse_with, warn_ignored
from knarr.formats import wildcards
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_pb2 import Quantity

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject
    from knarr.protos.k8s import rbac_v1_pb2 as rbac

Containers = list[core.Container]


def pod_spec_of(obj: ApiObject) -> core.PodSpec:
    """The pod spec of a pod, or in the template of a workload or CronJob. Raises CtlError."""
    spec: Any = getattr(obj, "spec", None)
    if hasattr(spec, "jobTemplate"):
        spec = spec.jobTemplate.spec
    if hasattr(spec, "template") and hasattr(spec.template, "spec"):
        spec = spec.template.spec
    if not hasattr(spec, "initContainers"):
        raise CtlError(f"{obj.metadata.name} has no containers: specify a pod or a workload")
    pod_spec: core.PodSpec = spec
    return pod_spec


def containers_of(obj: ApiObject) -> Containers:
    """Return the regular containers and then the init containers of a pod or workload. Raises CtlError."""
    spec = pod_spec_of(obj)
    return [*spec.containers, *spec.initContainers]


def select_containers(containers: Containers, name: str) -> Containers:
    """Return the containers whose names match the glob ``name``. Raises CtlError if there are none."""
    pattern = name.replace("[!", "[^")
    matches = [container for container in containers if wildcards.matches(pattern, container.name)]
    if not matches:
        raise CtlError(f'unable to find container named "{name}"; there are: {", ".join(c.name for c in containers)}')
    return matches


def target_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that select objects and the output format."""
    return selection(dry_run(output()(local(function))))


async def _update_each(
    context: Context,
    client: Client,
    words: Sequence[str],
    edit: Callable[[Any], None],
    done: str,
    dry_run: str,
    output_format: str,
    local: bool,
    **which: Any,
) -> None:
    """Apply ``edit`` to each selected object, and print the message ``done`` for each object that changed."""
    if local:
        refuse_with("--local", {"TYPE or NAME": words})
        return await write_local(edit, done, output_format, **which)

    async def update_one(target: Target) -> tuple[Any, str]:
        obj, changed = await update(client, target.kind, target.name, target.namespace, edit, dry_run)
        return obj, done if changed else ""

    await write_each(await find_targets(context, client, words, **which), update_one, output_format, dry_run)


@cluster_command("image")
@target_options
async def image(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE/NAME... CONTAINER=IMAGE..."),
    **how: Any,
) -> None:
    """Update container images: 'ctl set image deployment/web web=web:v2'; '*=web:v2' updates all containers."""
    objects, changes = split_changes(words, has_files=bool(how["files"]))
    if unset := [name for name, value in changes.items() if not value]:
        raise CtlError(f'"{unset[0]}" needs an image: CONTAINER=IMAGE')

    missing: set[str] = set()

    def edit(obj: ApiObject) -> None:
        containers = containers_of(obj)
        for name, value in changes.items():
            try:
                for container in select_containers(containers, name):
                    container.image = str(value)
            except CtlError as err:  # as in kubectl, the other containers are updated
                missing.add(str(err))

    await _update_each(context, client, objects, edit, "image updated", **how)
    for message in sorted(missing):
        cli.echo(f"error: {message}", err=True)
    if missing:
        raise Failure(1)


@cluster_command("env")
@target_options
async def env(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE/NAME... KEY=VALUE... KEY-..."),
    name: str = cli.option(
        "-c", "--containers", default="*", metavar="NAME", help="Container name (default: all containers)."
    ),
    source: str = cli.option(
        "--from", default="", metavar="TYPE/NAME", help="ConfigMap or secret to take variables from."
    ),
    keys: Sequence[str] = cli.option(
        "--keys",
        multiple=True,
        commas=True,
        metavar="KEY,...",
        help="With --from: keys to take, comma-separated; default all.",
    ),
    prefix: str = cli.option(
        "--prefix", default="", metavar="TEXT", help="Prefix for the names of the variables that are set."
    ),
    shows: bool = cli.option("--list", help="List the variables."),
    resolve: bool = cli.option("--resolve", help="With --list: resolve references to config maps and secrets."),
    more: Sequence[str] = cli.option(
        "-e",
        "--env",
        multiple=True,
        metavar="KEY=VALUE",
        help="Variable to set, or - to read them from stdin; repeatable.",
    ),
    overwrite: bool = cli.option(
        "--overwrite/--no-overwrite", default=True, help="Overwrite existing variables (default)."
    ),
    **how: Any,
) -> None:
    """Set variables (KEY=VALUE) or remove them (KEY-): 'ctl set env deployment/web LEVEL=debug OLD-'."""
    warn_ignored("without --list", {"--resolve": resolve and not shows})
    warn_ignored("without --from", {"--keys": keys and not source})
    if shows:
        refuse_with("--list", {"--from": source, "--env": more, "--output": how["output_format"]})
        warn_ignored("with --list", {"--local": how["local"], "--prefix": prefix})
        which = {key: value for key, value in how.items() if key not in ("dry_run", "output_format", "local")}
        return await _list_env(client, await find_targets(context, client, words, **which), name, resolve)
    first = next((at for at, word in enumerate(words) if "=" in word or word.endswith("-")), len(words))
    if not (words[first:] or more or source):
        raise CtlError("at least one update is required: KEY=VALUE sets, KEY- removes")
    values, removed = _parse_variables([*more, *words[first:]])
    added = {prefix + key: core.EnvVar(name=prefix + key, value=value) for key, value in values.items()}
    if source:
        for variable in await _variables_from(context, client, source, keys, prefix):
            added.setdefault(variable.name, variable)

    def edit(obj: ApiObject) -> None:
        containers = containers_of(obj)
        try:
            selected = select_containers(containers, name)
        except CtlError as err:  # as in kubectl, which lets one command cover different workloads
            return cli.echo(f"Warning: {obj.metadata.name}: {err}", err=True)
        for container in selected:
            variables = {variable.name: variable for variable in container.env}
            changed = [key for key, new in added.items() if variables.get(key, new) != new]
            if changed and not overwrite:
                raise CtlError(f"'{changed[0]}' already has a value, and --overwrite is false")
            container.ClearField("env")
            container.env.extend(variable for key, variable in (variables | added).items() if key not in removed)
        return None

    await _update_each(context, client, words[:first], edit, "env updated", **how)


def _parse_variables(words: Sequence[str]) -> tuple[dict[str, str], set[str]]:
    """Parse ``KEY=VALUE``, ``KEY-`` and ``-`` (stdin) into the variables to set and to remove. Raises CtlError.

    As in kubectl, the first value of a key wins.
    """
    values: dict[str, str] = {}
    removed = {word[:-1] for word in words if word.endswith("-") and "=" not in word}
    for word in words:
        if word == "-":
            try:
                texts = [line for line in env_lines(read_stdin()) if "=" in line]
            except ValueError as err:
                raise CtlError(f"the variables on stdin: {err}") from err
        else:
            texts = [] if word[:-1] in removed and word.endswith("-") else [word]
        for text in texts:
            values.setdefault(*parse_pair(text, "the variable"))
    if both := sorted(removed & values.keys()):
        raise CtlError(f'cannot both set and remove "{both[0]}" in the same command')
    return values, removed


async def _variables_from(
    context: Context, client: Client, source: str, keys: Sequence[str], prefix: str
) -> list[core.EnvVar]:
    """Build environment variables that refer to the keys of a ConfigMap or Secret. Raises CtlError or ApiError."""
    kind, name = one_object([source])
    field = {"ConfigMap": "configMapKeyRef", "Secret": "secretKeyRef"}.get(kind.native)
    if field is None:
        raise CtlError("unsupported resource specified in --from")
    obj = await client.get(kind.message, name, namespace=context.current_namespace())
    for key in sorted({*keys} - {*obj.data}):
        cli.echo(f'Warning: {source} has no key "{key}"', err=True)
    variables = []
    for key in [key for key in dict.fromkeys(keys or sorted(obj.data)) if key in obj.data]:
        env_name = re.sub(r"\W", "_", key, flags=re.ASCII).upper()
        if env_name != key:
            cli.echo(f"Warning: key {key} transferred to {env_name}", err=True)
        variable = core.EnvVar(name=prefix + env_name)
        reference = getattr(variable.valueFrom, field)
        reference.key = key
        reference.localObjectReference.name = name
        variables.append(variable)
    return variables


async def _list_env(client: Client, targets: Sequence[Target], name: str, resolve: bool) -> None:
    for target in targets:
        obj = await client.get(target.kind.message, target.name, namespace=target.namespace)
        for container in select_containers(containers_of(obj), name):
            cli.echo(f"# {target.kind.kind} {target.name}, container {container.name}")
            for variable in container.env:
                value = await _resolve_value(client, variable, target.namespace) if resolve else None
                cli.echo(_describe_variable(variable) if value is None else f"{variable.name}={value}")


async def _resolve_value(client: Client, variable: core.EnvVar, namespace: str) -> str | None:
    """Look up a variable's value in its ConfigMap or Secret. Return None if it refers to neither."""
    origin = variable.valueFrom
    if origin.configMapKeyRef.key:
        settings = await client.get(core.ConfigMap, origin.configMapKeyRef.localObjectReference.name, namespace)
        return settings.data.get(origin.configMapKeyRef.key)
    if origin.secretKeyRef.key:
        secret = await client.get(core.Secret, origin.secretKeyRef.localObjectReference.name, namespace)
        return secret.data[origin.secretKeyRef.key].decode(errors="replace")
    return None


def _describe_variable(variable: core.EnvVar) -> str:
    """Format an environment variable in shell syntax, or as a comment that says where its value comes from."""
    origin = variable.valueFrom
    for source, reference in (("configmap", origin.configMapKeyRef), ("secret", origin.secretKeyRef)):
        if reference.key:
            return f"# {variable.name} from {source} {reference.localObjectReference.name}, key {reference.key}"
    if origin.fieldRef.fieldPath:
        return f"# {variable.name} from field path {origin.fieldRef.fieldPath}"
    if variable.HasField("valueFrom"):
        return f"# {variable.name} from elsewhere"
    return f"{variable.name}={variable.value}"


@cluster_command("resources")
@target_options
async def resources(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE/NAME..."),
    name: str = cli.option(
        "-c", "--containers", default="*", metavar="NAME", help="Container name (default: all containers)."
    ),
    limits: str = cli.option(
        "--limits",
        default="",
        metavar="cpu=200m,memory=512Mi",
        help="Resource limits, such as cpu=1,memory=1Gi.",
    ),
    requests: str = cli.option(
        "--requests",
        default="",
        metavar="cpu=200m,memory=512Mi",
        help="Resource requests, such as cpu=100m.",
    ),
    **how: Any,
) -> None:
    """Change limits and requests: 'ctl set resources deployment/web --limits=memory=512Mi'."""
    if not (limits or requests):
        raise CtlError("you must specify an update to requests or limits (in the form of --requests/--limits)")
    updates = {"limits": parse_pairs([limits], "--limits"), "requests": parse_pairs([requests], "--requests")}

    def edit(obj: ApiObject) -> None:
        for container in select_containers(containers_of(obj), name):
            for field, amounts in updates.items():
                present = getattr(container.resources, field)
                for resource, amount in amounts.items():
                    present[resource].CopyFrom(Quantity(string=amount))

    await _update_each(context, client, words, edit, "resource requirements updated", **how)


@cluster_command("serviceaccount")
@target_options
async def service_account(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE/NAME... ACCOUNT"),
    **how: Any,
) -> None:
    """Update the service account of pods: 'ctl set serviceaccount deployment/web robot'."""
    objects, account = _last(words, "a service account")

    def edit(obj: ApiObject) -> None:
        spec = pod_spec_of(obj)
        spec.serviceAccountName = spec.serviceAccount = account

    await _update_each(context, client, objects, edit, "serviceaccount updated", **how)


@cluster_command("selector")
@target_options
@expected_version
async def selector(
    context: Context,
    client: Client,
    version: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="service/NAME... KEY=VALUE,..."),
    **how: Any,
) -> None:
    """Update the selector of a service: 'ctl set selector service/web app=web,tier=front'."""
    objects, text = _last(words, "a selector")
    parsed = parse_selector(text)
    if parsed.matchExpressions:
        raise CtlError(f'invalid selector "{text}": a Service selects only by KEY=VALUE')

    def edit(obj: core.Service) -> None:
        if not isinstance(obj, core.Service):
            raise CtlError("setting a selector is only supported for Services")
        obj.spec.selector.clear()
        obj.spec.selector.update(parsed.matchLabels)
        if version:
            obj.metadata.resourceVersion = version

    await _update_each(context, client, objects, edit, "selector updated", **how)


@cluster_command("subject")
@SUBJECTS[0]
@SUBJECTS[1]
@SUBJECTS[2]
@target_options
async def subject(
    context: Context,
    client: Client,
    users: Sequence[str],
    groups: Sequence[str],
    accounts: Sequence[str],
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    **how: Any,
) -> None:
    """Add subjects to a role binding: 'ctl set subject rolebinding/read --user=ann --group=staff'."""
    has_default = any(account.startswith(":") for account in accounts)
    added = subjects_of(users, groups, accounts, context.current_namespace() if has_default else "")
    if not added:
        raise CtlError("you must specify at least one value of user, group or serviceaccount")

    def edit(obj: rbac.RoleBinding | rbac.ClusterRoleBinding) -> None:
        if not hasattr(obj, "subjects"):
            raise CtlError("setting subject is only supported for RoleBinding/ClusterRoleBinding")
        obj.subjects.extend(item for item in added if item not in obj.subjects)

    await _update_each(context, client, words, edit, "subjects updated", **how)


def _last(words: Sequence[str], what: str) -> tuple[Sequence[str], str]:
    if not words:
        raise CtlError(f"{what} is required")
    return words[:-1], words[-1]


set_ = cli.Group(
    "Update the image, environment, resources or service account of a workload, or the selector of a service.",
    {
        "image": image,
        "env": env,
        "resources": resources,
        "selector": selector,
        "serviceaccount": service_account,
        "subject": subject,
    },
    aliases={"sa": "serviceaccount"},
)
