"""Builds a kustomization: accumulates its resources, and applies the transformers in a fixed order."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from control.api.codec import DecodeError, yaml_documents
from ctl.lib.console.text_files import text_of
from ctl.lib.kustomize import field_specs
from ctl.lib.kustomize.files import Directory
from ctl.lib.kustomize.generators import add_generated, generate, hash_of
from ctl.lib.kustomize.images import set_image
from ctl.lib.kustomize.patches import apply_patch
from ctl.lib.kustomize.references import update_references
from ctl.lib.kustomize.replacements import replace
from ctl.lib.kustomize.resource import KustomizeError, Resource, Type, add
from ctl.lib.kustomize.schema import FIELDS, parse
from ctl.lib.kustomize.yaml_loader import load
from ctl.lib.printing import yamltext

COMPONENT = "Component"
LOCAL = "config.kubernetes.io/local-config"
"""The annotation of objects that are only for tools, and are not printed."""
UNPREFIXED_KINDS = tuple(Type(kind=kind) for kind in ("CustomResourceDefinition", "APIService", "Namespace"))
"""Kinds whose names get no prefix or suffix."""

Settings = dict[str, Any]
FIRST_KINDS = (
    *("Namespace", "ResourceQuota", "StorageClass", "CustomResourceDefinition", "ServiceAccount"),
    *("PodSecurityPolicy", "Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding", "ConfigMap", "Secret"),
    *("Endpoints", "Service", "LimitRange", "PriorityClass", "PersistentVolume", "PersistentVolumeClaim"),
    *("Deployment", "StatefulSet", "CronJob", "PodDisruptionBudget"),
)
LAST_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
"""These two order the output, so that dependencies come first."""


def build(path: Path, sources: set[Path] | None = None) -> str:
    """The manifests of the kustomization in the directory ``path``. Raises KustomizeError.

    ``sources`` receives the paths of the files that it is built from.
    """
    directory = Directory(path, sources=sources)
    settings = _settings(directory, False)
    resources = _accumulate(directory, settings, [])
    for resource in resources:
        if resource.is_hashed:
            resource.remember()
            resource.metadata["name"] = f"{resource.name}-{hash_of(resource)}"
    update_references(resources)
    printed = [
        resource
        for resource in resources
        if (resource.metadata.get("annotations") or {}).get(LOCAL, "false") == "false"
    ]
    return "---\n".join(
        yamltext.dump(resource.data) for resource in sort_resources(printed, settings.get("sortOptions"))
    )


def _settings(directory: Directory, is_component: bool) -> Settings:
    name, text = directory.kustomization()
    settings = parse(name, text)
    kind = settings.get("kind") or "Kustomization"
    if kind != (COMPONENT if is_component else "Kustomization"):
        remedy = "list it under resources" if is_component else "list it under components"
        raise KustomizeError(f"{name} is a {kind}: {remedy}")
    version = "v1alpha1" if is_component else "v1beta1"
    if settings.get("apiVersion") not in (None, "", expected := f"kustomize.config.k8s.io/{version}"):
        raise KustomizeError(f"{name}: apiVersion for {kind} should be {expected}")
    return {key: value for key, value in settings.items() if value is not None}


def _accumulate(directory: Directory, settings: Settings, resources: list[Resource]) -> list[Resource]:
    """``resources`` and those of the directory, after all changes that its kustomization describes."""
    for name in (*settings.get("resources", ()), *settings.get("bases", ())):
        if directory.has_directory(name):
            child = directory.enter(name)
            add(resources, _accumulate(child, _settings(child, False), []))
        else:
            add(resources, map(Resource, load(f"{directory.path}/{name}", _text(directory, name))))
    for kind, member in (("ConfigMap", "configMapGenerator"), ("Secret", "secretGenerator")):
        for args in settings.get(member, ()):
            add_generated(resources, generate(kind, args, settings.get("generatorOptions", {}), directory.read))
    for name in settings.get("components", ()):
        child = directory.enter(name)
        resources = _accumulate(child, _settings(child, True), resources)
    for step, transform in _STEPS.items():
        if step in settings:
            transform(resources, settings[step], directory)
    return resources


def _text(directory: Directory, name: str) -> str:
    return text_of(f"{directory.path}/{name}", directory.read(name))


# --- the steps, in their order -------------------------------------------------------------------------------------


def _merge_patches(resources: list[Resource], patches: list[str], directory: Directory) -> None:
    """Apply strategic merge patches. Each is the name of a file, or a patch itself."""
    for patch in patches:
        is_file = "\n" not in patch and not patch.lstrip().startswith("{")
        text = _text(directory, patch) if is_file else patch
        source = f"{directory.path}: " + (patch if is_file else "patchesStrategicMerge")
        apply_patch(resources, {}, load(source, text), source)


def _patch(resources: list[Resource], patches: list[Settings], directory: Directory, remember: bool = True) -> None:
    for number, patch in enumerate(patches):
        source = f"{directory.path}: " + (patch.get("path") or f"patches[{number}]")
        if bool(patch.get("path")) == bool(patch.get("patch")):
            raise KustomizeError(f"{source}: must specify one of patch and path")
        text = _text(directory, patch["path"]) if patch.get("path") else patch["patch"]
        apply_patch(resources, patch, _documents(source, text), source, remember)


def _documents(source: str, text: str) -> list[Any]:
    """The JSON patch operations or the objects in a patch. Values of objects are parsed like those of resources."""
    try:
        documents = yaml_documents(text)
    except DecodeError as err:
        raise KustomizeError(f"{source}: {err}") from err
    return documents if documents and isinstance(documents[0], list) else load(source, text, is_patch=True)


def _set_namespace(resources: list[Resource], namespace: str, directory: Directory) -> None:
    def new_namespace(_: Any) -> str:
        return namespace

    for resource in resources:
        resource.remember()
        if resource.is_namespaced:
            resource.metadata["namespace"] = namespace
        field_specs.change(resource, field_specs.NAMESPACES, new_namespace, "")
        for subject in resource.subjects:
            if subject.get("name") == "default":
                subject["namespace"] = namespace
        if sum(resource.id == other.id for other in resources) > 1:
            raise KustomizeError(f"{directory.path}: namespace: {resource.id} would be a duplicate")


def _add_to_name(resources: list[Resource], text: str, directory: Directory, is_prefix: bool) -> None:
    for resource in resources:
        if text and not any(resource.ids[0].type.fits(fixed) for fixed in UNPREFIXED_KINDS):
            (resource.prefixes if is_prefix else resource.suffixes).append(text)
            resource.remember()
            resource.metadata["name"] = f"{text}{resource.name}" if is_prefix else f"{resource.name}{text}"


def _adder(pairs: Mapping[str, str]) -> Callable[[Any], Any]:
    return lambda old: {**(old or {}), **pairs}


def _label(resources: list[Resource], entries: list[Settings], directory: Directory) -> None:
    for entry in entries:
        specs = [
            field_specs.FieldSpec(
                field["path"], Type(*(field.get(k) or "" for k in Type._fields)), bool(field.get("create"))
            )
            for field in entry.get("fields") or ()
        ]
        specs += field_specs.OWN_LABELS
        if entry.get("includeSelectors"):
            specs += (*field_specs.SELECTORS, *field_specs.TEMPLATE_LABELS, *field_specs.CLAIM_LABELS)
        if entry.get("includeTemplates"):
            specs += field_specs.TEMPLATE_LABELS
        # Newer releases of kustomize distinguish these.
        if entry.get("includeVolumeClaimTemplates", entry.get("includeTemplates")):
            specs += field_specs.CLAIM_LABELS
        for resource in resources:
            field_specs.change(resource, specs, _adder(entry.get("pairs") or {}), {})


def _label_all(resources: list[Resource], labels: Mapping[str, str], directory: Directory) -> None:
    if labels:
        _label(resources, [{"pairs": labels, "includeSelectors": True}], directory)


def _annotate(resources: list[Resource], annotations: Mapping[str, str], directory: Directory) -> None:
    for resource in resources if annotations else ():
        field_specs.change(resource, field_specs.ANNOTATIONS, _adder(annotations), {})


def _scale(resources: list[Resource], entries: list[Settings], directory: Directory) -> None:
    for entry in entries:
        name, count = entry.get("name"), entry.get("count") or 0
        has_match = False
        for resource in resources:
            for spec in field_specs.REPLICAS:
                if any(known.name == name and known.type.fits(spec.type) for known in resource.ids):
                    has_match = True
                    field_specs.change(resource, [spec], lambda _, count=count: count, 0)  # type: ignore[misc]
        if not has_match:
            raise KustomizeError(f"{directory.path}: replicas: no scalable resource is named {name}")


def _set_images(resources: list[Resource], entries: list[Settings], directory: Directory) -> None:
    for entry in entries:
        for resource in resources:
            set_image(resource, entry)


def _replace(resources: list[Resource], entries: list[Settings], directory: Directory) -> None:
    for entry in entries:
        if not entry.get("path"):
            replace(resources, entry)
            continue
        shape = {key: value for key, value in FIELDS["replacements"][0].items() if key != "path"}
        text = _text(directory, entry["path"])
        is_list = text.lstrip().startswith(("-", "[")) and not text.lstrip().startswith("---")
        replacements: Any = parse(f"{directory.path}/{entry['path']}", text, [shape] if is_list else shape)
        for replacement in replacements if is_list else [replacements]:
            replace(resources, replacement)


_STEPS: dict[str, Callable[[list[Resource], Any, Directory], None]] = {
    "patchesStrategicMerge": _merge_patches,
    "patches": _patch,
    "namespace": _set_namespace,
    "namePrefix": partial(_add_to_name, is_prefix=True),
    "nameSuffix": partial(_add_to_name, is_prefix=False),
    "labels": _label,
    "commonLabels": _label_all,
    "commonAnnotations": _annotate,
    "patchesJson6902": partial(_patch, remember=False),
    "replicas": _scale,
    "imageTags": _set_images,
    "images": _set_images,
    "replacements": _replace,
}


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
