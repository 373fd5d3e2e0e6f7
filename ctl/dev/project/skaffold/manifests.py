"""Reads the manifests, kustomizations and Helm releases of a Skaffold configuration.

Before skaffold/v3, all of them were below ``deploy``. Both places are read.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from glob import glob
from graphlib import CycleError, TopologicalSorter
from os.path import expanduser
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release, is_chart
from knarr.ctl.client.objects.manifests import Kustomization, read_manifests
from knarr.ctl.dev.project.discovery.files import is_other_configuration
from knarr.ctl.dev.project.documents import chart_of, key_of
from knarr.ctl.dev.project.skaffold.artifacts import image_of_artifact
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.schema import Scalar
from knarr.ctl.lib.console.text_files import SUFFIXES
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.projects.progress import warn

DEFAULT_MANIFESTS = "k8s/*.yaml"


def read_modules(config: Config, namespace: str | None, sources: set[Path]) -> list[list[Document]]:
    """The objects of each module that are not of a chart. ``namespace`` is that of ``-n``. Raises CtlError."""
    return [_read_objects(module, config, namespace, sources) for module in config.modules]


def merge_modules(modules: Sequence[Sequence[Document]]) -> list[Document]:
    """Each object once, because modules often share a base."""
    return [*{(item["apiVersion"], key_of(item)): item for objects in modules for item in objects}.values()]


def add_rendered_releases(
    config: Config, modules: Sequence[list[Document]], releases: Sequence[Release], rendered: Sequence[Document]
) -> list[list[Document]]:
    """Each module's objects, with those of its releases under ``manifests``. Skaffold renders no others."""
    result = []
    for module, objects in zip(config.modules, modules, strict=True):
        names = {config.expand(item["name"]) for item in module.section("manifests", "helm").get("releases", ())}
        numbers = {str(number) for number, release in enumerate(releases, 1) if release.name in names}
        result.append(objects + [item for item in rendered if chart_of(item) in numbers])
    return result


def _read_objects(module: Module, config: Config, namespace: str | None, sources: set[Path]) -> list[Document]:
    files = [*_raw_files(module, sources), *_kustomizations(module, config)]
    deployer = module.section("deploy", "kustomize") | module.section("deploy", "kubectl")
    default = "" if namespace else config.expand(deployer.get("defaultNamespace", ""))
    documents = [manifest.document for manifest in read_manifests(files, sources=sources)] if files else []
    for document in documents:
        document["metadata"] = ({"namespace": default} if default else {}) | (document.get("metadata") or {})
    return documents


def _raw_files(module: Module, sources: set[Path]) -> Iterator[str]:
    manifests, deploy = module.section("manifests"), module.section("deploy")
    patterns = [*manifests.get("rawYaml", ()), *deploy.get("kubectl", {}).get("manifests", ())]
    if not patterns and not {"kustomize", "helm"} & {*manifests, *deploy}:
        yield from _expand_pattern(DEFAULT_MANIFESTS, module.directory, sources)
    for pattern in patterns:
        if pattern.startswith(("http://", "https://")):
            yield pattern
        elif files := _expand_pattern(pattern, module.directory, sources):
            yield from files
        elif re.search(r"[*?\[]", pattern):
            warn(f"{module.file}: no manifest matches {pattern}")
        else:
            fail(f"{module.file}: there is no manifest at {pattern}: create it, or correct the path")


def _expand_pattern(pattern: str, directory: Path, sources: set[Path]) -> list[str]:
    """A directory stands for all manifests below it."""
    parents = glob(str(Path(pattern).parent), root_dir=directory)  # noqa: PTH207 (the pattern may be absolute)
    sources.update(directory / parent / Path(pattern).name for parent in parents)
    paths = [directory / name for name in sorted(glob(pattern, root_dir=directory))]  # noqa: PTH207
    paths = [below for path in paths for below in (path, *sorted(path.rglob("*")))]
    sources.update(filter(Path.is_dir, paths))
    return [str(path) for path in paths if path.is_file() and (path == directory / pattern or _is_raw_manifest(path))]


def _is_raw_manifest(path: Path) -> bool:
    return path.suffix.lower() in SUFFIXES and path.name not in KUSTOMIZATIONS and not is_other_configuration(path)


def _kustomizations(module: Module, config: Config) -> Iterator[Kustomization]:
    for section in (module.section("manifests"), module.section("deploy")):
        if (settings := section.get("kustomize")) is not None:
            for path in settings.get("paths") or [settings.get("path", ".")]:
                yield Kustomization(module.directory / config.expand(path))


def find_releases(config: Config, images: Sequence[str], base: Release, namespace: str | None) -> list[Release]:
    """The releases in the order of installation. The flags of ``base`` override their values. Raises CtlError."""
    releases: dict[tuple[str, str], Release] = {}
    dependencies: dict[str, list[str]] = {}
    for module in config.modules:
        for section in ("manifests", "deploy"):
            for item in module.section(section, "helm").get("releases", ()):
                release = replace(
                    base,
                    namespace=namespace or config.expand(item.get("namespace", "")) or base.namespace,
                    name=config.expand(item["name"]),
                    flags=[*_value_flags(item, module, config, images), *base.flags],
                    chart=_chart_of(item, module, config),
                    repo=config.expand(item.get("repo", "")),
                    version=config.expand(item.get("version", "")),
                    updates_dependencies=not item.get("skipBuildDependencies"),
                )
                releases[release.namespace, release.name] = release
                dependencies[release.name] = [*map(config.expand, item.get("dependsOn", ()))]
    try:
        order = [*TopologicalSorter(dependencies).static_order()]
    except CycleError as err:
        fail(f"the Helm releases {', '.join(err.args[1][1:])} depend on each other: remove one from dependsOn")
    return sorted(releases.values(), key=lambda release: order.index(release.name))


def _chart_of(item: Document, module: Module, config: Config) -> str:
    where = f"{module.file}: the release {item['name']}"
    chart = config.expand(item.get("remoteChart") or item.get("chartPath") or fail(f"{where} needs a chartPath"))
    if item.get("remoteChart") or item.get("remote"):
        return chart
    if not is_chart(module.directory / chart):
        fail(f"{where} has no chart at {chart}: correct chartPath, or use remoteChart for a chart of a repository")
    return str(module.directory / chart)


def _value_flags(item: Document, module: Module, config: Config, images: Sequence[str]) -> Iterator[str]:
    variables = _image_variables(images)

    def locate(name: str) -> str:
        return name if "://" in name else str(module.directory / expanduser(name))  # noqa: PTH111 (it never raises)

    for name in item.get("valuesFiles", ()):
        yield f"--values={locate(config.expand(name, variables))}"
    for key, value in _flatten(item.get("overrides", {}), escapes=True):
        yield f"--set-json={key}={json.dumps(_typed(value), default=str)}"
    for key, image in _flatten(item.get("values", {}) | item.get("artifactOverrides", {})):
        for suffix, text in _image_values(image_of_artifact(str(image)), item.get("imageStrategy", {})).items():
            yield f"--set-string={key}{suffix}={text}"
    for key, value in _flatten(item.get("setValues", {})):
        yield f"--set={key}={value}" if isinstance(value, str) else f"--set-json={key}={json.dumps(value, default=str)}"
    for key, value in _flatten(item.get("setValueTemplates", {})):
        # A local image has no digest, so TAG@DIGEST ends with the separator.
        yield f"--set={config.expand(key, variables)}={config.expand(str(value or ''), variables).removesuffix('@')}"
    for key, name in item.get("setFiles", {}).items():
        yield f"--set-file={key}={locate(name or '')}"


def _flatten(value: object, key: str = "", escapes: bool = False) -> Iterator[tuple[str, object]]:
    """The leaves with their keys for ``--set``. If it ``escapes``, keys are literal and lists are leaves."""
    if isinstance(value, dict) and (value or not key):
        for name, item in value.items():
            part = re.sub(r"[.,=\[\\]", r"\\\g<0>", str(name)) if escapes else str(name)
            yield from _flatten(item, f"{key}.{part}" if key else part, escapes)
    elif isinstance(value, list) and value and not escapes:
        for index, item in enumerate(value):
            yield from _flatten(item, f"{key}[{index}]")
    else:
        yield key, value


def _typed(value: object) -> object:
    if isinstance(value, dict):
        return {str(key): _typed(item) for key, item in value.items()}
    if isinstance(value, list):
        return [*map(_typed, value)]
    return value.value if isinstance(value, Scalar) else value


def _split_image(image: str) -> tuple[str, str, str]:
    """The registry, which may be empty, the rest of the repository, and the tag."""
    name, tag = image.rsplit(":", 1)
    registry, separator, path = name.partition("/")
    return (registry, path, tag) if separator else ("", name, tag)


def _image_values(image: str, strategy: Document) -> dict[str, str]:
    registry, path, tag = _split_image(image)
    if "helm" not in strategy:
        return {"": image}
    if strategy["helm"].get("explicitRegistry"):
        return {".registry": registry, ".repository": path, ".tag": tag}
    return {".repository": image.removesuffix(f":{tag}"), ".tag": tag}


def _image_variables(images: Sequence[str]) -> dict[str, str]:
    """Each variable has the image's name as a suffix, and also its number unless it is the first."""
    variables: dict[str, str] = {}
    for number, name in enumerate(images, 1):
        registry, path, tag = _split_image(image := image_of_artifact(name))
        values = {
            "IMAGE_NAME": name,
            "IMAGE_REPO": image.removesuffix(f":{tag}"),
            "IMAGE_TAG": tag,
            "IMAGE_DIGEST": "",
            "IMAGE_DOMAIN": registry,
            "IMAGE_REPO_NO_DOMAIN": path,
            "IMAGE_FULLY_QUALIFIED": image,
            "DIGEST": image,
            "DIGEST_HEX": tag,
        }
        for suffix in (str(number) if number > 1 else "", "_" + re.sub(r"[-./:]", "_", name)):
            variables |= {key + suffix: value for key, value in values.items()}
    return variables
