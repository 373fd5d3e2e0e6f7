"""Runs a kustomization's transformers, configured by its own fields or by ``apiVersion: builtin`` objects."""

from collections.abc import Mapping, Sequence
from typing import Any

from knarr.ctl.lib.kustomize import field_specs, portability
from knarr.ctl.lib.kustomize.configuration import Configuration, merge, parse_specs
from knarr.ctl.lib.kustomize.field_specs import FieldSpec
from knarr.ctl.lib.kustomize.files import Directory
from knarr.ctl.lib.kustomize.generators import add_hashes
from knarr.ctl.lib.kustomize.images import set_images
from knarr.ctl.lib.kustomize.patches import apply_patch
from knarr.ctl.lib.kustomize.portability import Difference
from knarr.ctl.lib.kustomize.replacements import replace
from knarr.ctl.lib.kustomize.resource import KustomizeError, Resources
from knarr.ctl.lib.kustomize.schema import REPLACEMENT, parse
from knarr.ctl.lib.kustomize.transformers import add_pairs, add_to_names, scale, set_namespace
from knarr.ctl.lib.kustomize.yaml_loader import load, load_patch

Settings = Mapping[str, Any]


def apply_fields(resources: Resources, settings: Settings, configuration: Configuration, directory: Directory) -> None:
    """Apply the fields of a kustomization, in kustomize's order."""
    specs = configuration.fields
    _merge_patches(resources, settings.get("patchesStrategicMerge", ()), directory)
    _patch(resources, settings.get("patches", ()), directory)
    set_namespace(resources, settings.get("namespace", ""), specs["namespace"])
    add_to_names(resources, specs["namePrefix"], prefix=settings.get("namePrefix", ""))
    add_to_names(resources, specs["nameSuffix"], suffix=settings.get("nameSuffix", ""))
    for entry in settings.get("labels", ()):
        add_pairs(resources, entry.get("pairs"), _label_specs(entry, specs))
    add_pairs(resources, settings.get("commonLabels"), specs["commonLabels"])
    add_pairs(resources, settings.get("commonAnnotations"), specs["commonAnnotations"])
    _patch(resources, settings.get("patchesJson6902", ()), directory, remember=False)
    for entry in settings.get("replicas", ()):
        scale(resources, entry, specs["replicas"])
    set_images(resources, [*settings.get("images", ()), *settings.get("imageTags", ())], specs["images"])
    _replace(resources, settings.get("replacements", ()), directory)


def apply_builtin(resources: Resources, settings: Settings, directory: Directory) -> None:
    """Apply a built-in transformer, such as LabelTransformer, from its configuration object."""
    specs = parse_specs(settings.get("fieldSpecs"))
    match settings["kind"]:
        case "AnnotationsTransformer":
            add_pairs(resources, settings.get("annotations"), specs)
        case "LabelTransformer":
            add_pairs(resources, settings.get("labels"), specs)
        case "HashTransformer":
            add_hashes(resources)
        case "ImageTagTransformer":
            set_images(resources, [settings.get("imageTag", {})], specs)
        case "NamespaceTransformer":
            subjects = settings.get("setRoleBindingSubjects") or "defaultOnly"
            namespace = settings["metadata"].get("namespace", "")
            set_namespace(resources, namespace, specs, settings.get("unsetOnly", False), subjects)
        case "PatchTransformer":
            _patch(resources, [settings], directory)
        case "PatchJson6902Transformer":
            _patch(resources, [{**settings, "patch": settings.get("jsonOp")}], directory, remember=False)
        case "PatchStrategicMergeTransformer":
            inline = [f"{settings['patches']}\n"] if settings.get("patches") else []
            _merge_patches(resources, [*settings.get("paths", ()), *inline], directory)
        case "PrefixSuffixTransformer" | "PrefixTransformer" | "SuffixTransformer":
            if "fieldSpecs" not in settings:
                raise KustomizeError(f"{settings['kind']} needs fieldSpecs, such as [{{path: metadata/name}}]")
            add_to_names(resources, specs, prefix=settings.get("prefix", ""))
            add_to_names(resources, specs, suffix=settings.get("suffix", ""))
        case "ReplacementTransformer":
            _replace(resources, settings.get("replacements", ()), directory)
        case "ReplicaCountTransformer":
            scale(resources, settings.get("replica", {}), specs)


def _label_specs(entry: Settings, configured: Mapping[str, Sequence[FieldSpec]]) -> Sequence[FieldSpec]:
    specs = merge(parse_specs(entry.get("fields")), configured["labels"])
    if entry.get("includeSelectors"):
        return merge(specs, configured["commonLabels"])
    if entry.get("includeTemplates"):
        specs = merge(specs, configured["templateLabels"])
    # Newer releases of kustomize distinguish these.
    if entry.get("includeVolumeClaimTemplates", entry.get("includeTemplates")):
        specs = merge(specs, configured["volumeClaimTemplateLabels"])
    return merge(specs, field_specs.OWN_LABELS)


def _merge_patches(resources: Resources, patches: Sequence[str], directory: Directory) -> None:
    """Apply strategic merge patches, each given as a file name or as inline YAML."""
    has_content = False
    for patch in patches:
        source, text = directory.file_or_inline(patch, "patchesStrategicMerge")
        documents = load(source, text)
        has_content |= bool(documents)
        apply_patch(resources, {}, documents, source)
    if patches and not has_content:
        Difference.EMPTY_PATCH.warn(directory.path)


def _patch(resources: Resources, patches: Sequence[Settings], directory: Directory, remember: bool = True) -> None:
    for number, patch in enumerate(patches):
        source = f"{directory.path}: " + (patch.get("path") or f"patches[{number}]")
        if bool(patch.get("path")) == bool(patch.get("patch")):
            raise KustomizeError(f"{source}: must specify one of patch and path")
        text = directory.read_text(patch["path"]) if patch.get("path") else patch["patch"]
        if remember and not patch.get("path"):
            text = text.strip()  # in ``patches`` only, a block at the end of an inline patch loses its line break
        documents = load_patch(source, text)
        apply_patch(resources, patch, documents, source, remember)
        for difference in portability.in_patch(patch.get("target", {}), text, documents, is_6902=not remember):
            difference.warn(source)


def _replace(resources: Resources, entries: Sequence[Settings], directory: Directory) -> None:
    for entry in entries:
        if not entry.get("path"):
            replace(resources, entry)
            continue
        document = parse(f"{directory.path}/{entry['path']}", directory.read_text(entry["path"]), REPLACEMENT, True)
        for replacement in document if isinstance(document, list) else [document]:
            replace(resources, replacement)
