"""Reads the manifests, kustomizations and Helm releases of a Skaffold configuration.

Before skaffold/v3, all of them were below ``deploy``. Both places are read.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.objects.charts import Release, is_chart
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.custom_kinds import read_objects
from knarr.ctl.dev.project.discovery.files import is_other_configuration
from knarr.ctl.dev.project.documents import chart_of, key_of
from knarr.ctl.dev.project.examples import file_not_found
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.values import value_flags
from knarr.ctl.lib.console.text_files import SUFFIXES
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.globs import glob
from knarr.ctl.lib.kustomize.files import NAMES as KUSTOMIZATIONS
from knarr.ctl.projects.progress import warn

DEFAULT_MANIFESTS = "k8s/*.yaml"


def read_modules(config: Config, namespace: str | None, sources: set[Path]) -> list[list[Document]]:
    """Return each module's objects, excluding Helm charts. ``namespace`` is the value of ``-n``. Raises CtlError."""
    return [_read_objects(module, config, namespace, sources) for module in config.modules]


def merge_modules(modules: Sequence[Sequence[Document]]) -> list[Document]:
    """Merge the objects of all modules, removing duplicates that come from a shared base."""
    unique = {(item["apiVersion"], key_of(item)): item for documents in modules for item in documents}
    return list(unique.values())


def add_rendered_releases(
    config: Config, modules: Sequence[list[Document]], releases: Sequence[Release], rendered: Sequence[Document]
) -> list[list[Document]]:
    """Return each module's objects together with the rendered objects of its ``manifests.helm`` releases.

    Releases under ``deploy.helm`` are excluded, because Skaffold does not render them.
    """
    result = []
    for module, objects in zip(config.modules, modules, strict=True):
        items = module.section("manifests", "helm").get("releases", ())
        names = {config.expand(item["name"]) for item in items}
        numbers = {str(number) for number, release in enumerate(releases, 1) if release.name in names}
        own = [document for document in rendered if chart_of(document) in numbers]
        result.append(objects + own)
    return result


def _read_objects(module: Module, config: Config, namespace: str | None, sources: set[Path]) -> list[Document]:
    files = [*_raw_files(module, sources), *_kustomizations(module, config, sources)]
    deployer = module.section("deploy", "kustomize") | module.section("deploy", "kubectl")
    default = "" if namespace else config.expand(deployer.get("defaultNamespace", ""))
    documents = read_objects(files, sources) if files else []
    defaults = {"namespace": default} if default else {}
    for document in documents:
        document["metadata"] = defaults | document["metadata"]
    return documents


def _raw_files(module: Module, sources: set[Path]) -> Iterator[str]:
    manifests = module.section("manifests")
    deploy = module.section("deploy")
    patterns = [*manifests.get("rawYaml", ()), *deploy.get("kubectl", {}).get("manifests", ())]
    has_renderer = any(key in manifests or key in deploy for key in ("kustomize", "helm"))
    if not patterns and not has_renderer:
        yield from _expand_pattern(DEFAULT_MANIFESTS, module.directory, sources)
    for pattern in patterns:
        yield from _listed_files(pattern, module, sources)


def _listed_files(pattern: str, module: Module, sources: set[Path]) -> list[str]:
    if pattern.startswith(("http://", "https://")):
        return [pattern]
    files = _expand_pattern(pattern, module.directory, sources)
    if files:
        return files
    has_wildcards = re.search(r"[*?\[]", pattern)
    if has_wildcards:
        warn(f"{module.file}: no manifest matches {pattern}")
        return []
    problem = f"{module.file}: there is no manifest at {pattern}: create it, or correct the path"
    raise CtlError(problem) from file_not_found(module.directory / pattern)


def _expand_pattern(pattern: str, directory: Path, sources: set[Path]) -> list[str]:
    """Return the manifest files that match a glob pattern, searching matched directories recursively."""
    for parent in glob(str(Path(pattern).parent), directory):
        sources.add(parent / Path(pattern).name)
    paths = []
    for path in glob(pattern, directory):
        paths.append(path)
        paths += sorted(path.rglob("*"))
    sources.update(filter(Path.is_dir, paths))
    named = directory / pattern
    files = [path for path in paths if path.is_file()]
    return [str(path) for path in files if path == named or _is_raw_manifest(path)]


def _is_raw_manifest(path: Path) -> bool:
    return path.suffix.lower() in SUFFIXES and path.name not in KUSTOMIZATIONS and not is_other_configuration(path)


def _kustomizations(module: Module, config: Config, sources: set[Path]) -> Iterator[Kustomization]:
    for section in (module.section("manifests"), module.section("deploy")):
        settings = section.get("kustomize")
        if settings is not None:
            for path in settings.get("paths") or [settings.get("path", ".")]:
                directory = module.directory / config.expand(path)
                if not directory.exists():
                    sources.update(directory / name for name in KUSTOMIZATIONS)
                    fail(f"{module.file}: there is no kustomization at {path}: create it, or correct the path")
                yield Kustomization(directory)


def find_releases(config: Config, images: Sequence[str], base: Release, namespace: str | None) -> list[Release]:
    """Return the Helm releases in installation order. Raises CtlError.

    The Helm flags in ``base`` override the values from skaffold.yaml.
    """
    releases: dict[tuple[str, str], Release] = {}
    dependencies: dict[str, list[str]] = {}
    for module in config.modules:
        for item in _release_items(module):
            release = replace(
                base,
                namespace=namespace or config.expand(item.get("namespace", "")) or base.namespace,
                name=config.expand(item["name"]),
                flags=[*value_flags(item, module, config, images), *base.flags],
                chart=_chart_of(item, module, config),
                repo=config.expand(item.get("repo", "")),
                version=config.expand(item.get("version", "")),
                updates_dependencies=not item.get("skipBuildDependencies"),
            )
            earlier = releases.get((release.namespace, release.name), release)
            if earlier.chart != release.chart:
                fail(
                    f"{module.file}: the charts {earlier.chart} and {release.chart} have the same "
                    f"release name, {release.name}: rename one, or select one with --module"
                )
            releases[release.namespace, release.name] = release
            dependencies[release.name] = [config.expand(name) for name in item.get("dependsOn", ())]
    order = _installation_order(dependencies)
    return sorted(releases.values(), key=lambda release: order.index(release.name))


def _release_items(module: Module) -> Iterator[Document]:
    for section in ("manifests", "deploy"):
        yield from module.section(section, "helm").get("releases", ())


def _installation_order(dependencies: dict[str, list[str]]) -> list[str]:
    try:
        return list(TopologicalSorter(dependencies).static_order())
    except CycleError as err:
        cycle = err.args[1]  # it starts and ends with the same name
        names = ", ".join(cycle[1:])
        fail(f"the Helm releases {names} depend on each other: remove one from dependsOn")


def _chart_of(item: Document, module: Module, config: Config) -> str:
    where = f"{module.file}: the release {item['name']}"
    template = item.get("remoteChart") or item.get("chartPath")
    if not template:
        fail(f"{where} needs a chartPath")
    chart = config.expand(template)
    if item.get("remoteChart") or item.get("remote"):
        return chart
    if not is_chart(module.directory / chart):
        fail(f"{where} has no chart at {chart}: correct chartPath, or use remoteChart for a chart of a repository")
    return str(module.directory / chart)
