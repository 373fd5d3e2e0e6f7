"""Builds a kustomization: accumulates its resources, and applies generators and transformers in a fixed order."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from knarr.control.commands import yaml_output
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize import portability, schema
from knarr.ctl.lib.kustomize.configuration import Configuration
from knarr.ctl.lib.kustomize.files import Directory
from knarr.ctl.lib.kustomize.generators import add_generated, add_hashes, generate
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.references import update_references
from knarr.ctl.lib.kustomize.resource import KustomizeError, NeedsKustomize, Resource, Resources
from knarr.ctl.lib.kustomize.scalars import to_json
from knarr.ctl.lib.kustomize.schema import parse
from knarr.ctl.lib.kustomize.steps import Settings, apply_builtin, apply_fields
from knarr.ctl.lib.kustomize.variables import Variable, declare, substitute
from knarr.ctl.lib.kustomize.yaml_loader import load
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.lib.kustomize.external import build_externally

KUSTOMIZATION = "Kustomization"
COMPONENT = "Component"
LOCAL = "config.kubernetes.io/local-config"
"""The annotation of objects that are only for tools, and are not printed."""
INTERNAL = "internal.config.kubernetes.io/"
"""The prefix of the annotations in which kustomize keeps an object's state, such as ``needsHashSuffix``."""
TRACKING = {
    *(f"config.kubernetes.io/{name}" for name in ("path", "index", "origin")),
    *(INTERNAL + name for name in ("path", "index", "id", "seqindent", "annotations-migration-resource-id")),
    *("config.k8s.io/id", "alpha.config.kubernetes.io/transformations"),
}
"""The annotations in which tools record where an object came from. kustomize removes them from its output."""

FIRST_KINDS = (
    *("Namespace", "ResourceQuota", "StorageClass", "CustomResourceDefinition", "ServiceAccount"),
    *("PodSecurityPolicy", "Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding", "ConfigMap", "Secret"),
    *("Endpoints", "Service", "LimitRange", "PriorityClass", "PersistentVolume", "PersistentVolumeClaim"),
    *("Deployment", "StatefulSet", "CronJob", "PodDisruptionBudget"),
)
LAST_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
"""The kinds that come last in the output, after the objects that they may depend on."""


@dataclass
class Accumulation:
    """The resources, transformer configuration and variables that a kustomization passes to its overlays."""

    resources: Resources = field(default_factory=Resources)
    configuration: Configuration = field(default_factory=Configuration)
    variables: list[Variable] = field(default_factory=list)


def build(path: Path, sources: set[Path] | None = None) -> str:
    """Build the kustomization in the directory ``path``, and return its YAML. Raises KustomizeError.

    If the built-in implementation fails, an installed kustomize or kubectl is tried. The paths of the input files are
    added to ``sources``.
    """
    directory = Directory(path, sources=sources)
    try:
        return _build(directory)
    except RecursionError:
        raise CtlError(f"{path}: its directories or objects are nested too deeply") from None
    except KustomizeError as refusal:
        return build_externally(directory, refusal)


def _build(directory: Directory) -> str:
    settings = _settings(directory)
    built = Accumulation()
    _accumulate(directory, settings, built)
    add_hashes(built.resources)
    update_references(built.resources, built.configuration.references)
    substitute(built.resources, built.variables, built.configuration.fields["varReference"])
    printed = []
    for resource in built.resources:
        _finish_annotations(resource)
        if resource.metadata.get("annotations", {}).get(LOCAL, "false") == "false":
            printed.append(resource)
    ordered = sort_resources(printed, settings.get("sortOptions"))
    return "---\n".join(yaml_output.dump(to_json(resource.data)) for resource in ordered)


def _finish_annotations(resource: Resource) -> None:
    """Prepare the annotations for printing. Raises NeedsKustomize if one is an instruction for kustomize."""
    kept = {key: value for key, value in resource.pairs("annotations").items() if key not in TRACKING}
    for key in kept:
        if key.startswith(INTERNAL):
            raise NeedsKustomize(f"{resource.id}: the annotation {key}")
    resource.metadata["annotations"] = kept
    resource.normalize_annotations()


def _settings(directory: Directory, expected_kind: str = "") -> Settings:
    """Read and validate a directory's kustomization file. An empty ``expected_kind`` also accepts a Component."""
    name, text = directory.kustomization()
    settings: Settings = parse(name, text)
    kind = settings.get("kind") or KUSTOMIZATION
    if kind not in (KUSTOMIZATION, COMPONENT):
        raise KustomizeError(f"{name}: kind should be {KUSTOMIZATION} or {COMPONENT}")
    is_component = kind == COMPONENT
    if expected_kind not in ("", kind):
        raise KustomizeError(f"{name} is a {kind}: list it under {'components' if is_component else 'resources'}")
    version = "v1alpha1" if is_component else "v1beta1"
    if settings.get("apiVersion") not in (None, "", expected := f"kustomize.config.k8s.io/{version}"):
        raise KustomizeError(f"{name}: apiVersion for {kind} should be {expected}")
    for difference in portability.in_settings(settings):
        difference.warn(name)
    return settings


def _enter(directory: Directory, name: str) -> Directory:
    child = directory.enter(name)
    if Path(name).is_absolute() or any(path.is_relative_to(child.path) for path in child.above):
        Difference.DIRECTORY.warn(f"{directory.path}: {name}")
    return child


def _accumulate(directory: Directory, settings: Settings, built: Accumulation) -> None:
    """Add the objects of the directory to ``built``, and make all changes that its kustomization describes."""
    for key in schema.EXTERNAL_FIELDS:
        if settings.get(key):
            raise NeedsKustomize(f"{directory.path}: {key}")
    _add_resources(directory, [*settings.get("resources", ()), *settings.get("bases", ())], built)
    for name in settings.get("configurations", ()):
        built.configuration.add_file(parse(f"{directory.path}/{name}", directory.read_text(name), schema.CONFIGURATION))
    for kind, key in (("ConfigMap", "configMapGenerator"), ("Secret", "secretGenerator")):
        for args in settings.get(key, ()):
            add_generated(built.resources, generate(kind, args, settings.get("generatorOptions", {}), directory.read))
    for plugin in _plugins(directory, settings.get("generators", ()), schema.GENERATORS):
        kind = plugin["kind"].removesuffix("Generator")
        args = {**plugin["metadata"], **plugin}
        add_generated(built.resources, generate(kind, args, {}, directory.read))
    for name in settings.get("components", ()):
        child = _enter(directory, name)
        _accumulate(child, _settings(child, COMPONENT), built)
    apply_fields(built.resources, settings, built.configuration, directory)
    for plugin in _plugins(directory, settings.get("transformers", ()), schema.TRANSFORMERS):
        apply_builtin(built.resources, plugin, directory)
    built.variables += [declare(entry, built.resources) for entry in settings.get("vars", ())]


def _add_resources(directory: Directory, names: Sequence[str], built: Accumulation) -> None:
    """Load each entry of ``names``, which may be a file, a kustomization directory or inline YAML."""
    for name in names:
        if not directory.has_directory(name):
            built.resources.add(map(Resource, load(*directory.file_or_inline(name, "an inline object"))))
            continue
        child = _enter(directory, name)
        base = Accumulation()
        _accumulate(child, _settings(child, KUSTOMIZATION), base)
        built.resources.add(base.resources)
        built.configuration.inherit(base.configuration)
        built.variables += base.variables


def _plugins(directory: Directory, names: Sequence[str], shapes: Mapping[str, Any]) -> Iterator[Settings]:
    """The settings of the built-in generators or transformers that ``names`` configure."""
    found = Accumulation()
    _add_resources(directory, names, found)
    for plugin in found.resources:
        source = f"{directory.path}: {plugin.id}"
        kind = plugin.type.kind
        if plugin.data.get("apiVersion") != "builtin":
            top = shlex.quote(str((*directory.above, directory.path)[0]))
            raise KustomizeError(
                f"{source} is a plugin, which runs a program. If you trust it, apply the output of "
                f"'kustomize build --enable-alpha-plugins --enable-exec {top}'"
            )
        if kind not in shapes:
            raise NeedsKustomize(source)
        unknown: list[str] = []  # kustomize ignores these, so published kustomizations have them
        settings = schema.check(source, to_json(plugin.data), shapes[kind], unknown=unknown)
        for path in unknown:
            cli.echo(f"Warning: {source}: ignoring the unknown field {path}", err=True)
        yield settings


def sort_resources(resources: Sequence[Resource], options: Mapping[str, Any] | None) -> list[Resource]:
    """Sort ``resources`` by ``sortOptions``: ``fifo`` keeps their order, ``legacy`` (the default) sorts by kind."""
    order = (options or {}).get("order") or ("legacy" if options is None else "fifo")
    if order not in ("fifo", "legacy"):
        raise KustomizeError("the field 'sortOptions.order' must be one of [fifo, legacy]")
    if order == "fifo":
        return list(resources)
    kinds = (options or {}).get("legacySortOptions") or {"orderFirst": FIRST_KINDS, "orderLast": LAST_KINDS}
    first, last = list(kinds.get("orderFirst") or ()), list(kinds.get("orderLast") or ())
    ranks = {kind: at - len(first) for at, kind in enumerate(first)} | {kind: at + 1 for at, kind in enumerate(last)}

    def key(resource: Resource) -> tuple[int, str, str]:
        group, version, kind = resource.type
        return ranks.get(kind, 0), f"{group or '~G'}_{version}_{kind}", f"{resource.namespace or '~X'}|{resource.name}"

    return sorted(resources, key=key)
