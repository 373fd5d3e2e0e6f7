"""Reads a skaffold.yaml and the local modules that it requires. Changes nothing."""

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from os.path import relpath
from pathlib import Path

import yaml

from knarr.control.api.codec import DecodeError
from knarr.control.api.serialization import yaml_io
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.discovery.candidates import format_commands
from knarr.ctl.dev.project.discovery.dockerfiles import base_name
from knarr.ctl.dev.project.skaffold.profiles import active_profiles, apply_profile, is_for_local_clusters
from knarr.ctl.dev.project.skaffold.programs import builder_of, find_problem
from knarr.ctl.dev.project.skaffold.schema import BUILDERS, CONFIG, PROFILE, Findings, Scalar, UnsupportedError, check
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.printing.go_template import Fields, render
from knarr.ctl.projects.compose.interpolation import parse_env_file
from knarr.ctl.projects.progress import warn

NAMES = ("skaffold.yaml", "skaffold.yml")


class _Yaml(yaml_io.Loader):
    """Keeps the text of numbers and booleans."""

    def construct_with_text(self, node: yaml.ScalarNode) -> Scalar:
        scalar = Scalar(node.value)
        scalar.value = yaml_io.Loader.yaml_constructors[node.tag](self, node)
        return scalar


for _type in ("bool", "int", "float"):
    _Yaml.add_constructor(f"tag:yaml.org,2002:{_type}", _Yaml.construct_with_text)


@dataclass(frozen=True)
class Module:
    """One document of a file, checked and with its profiles applied. Its paths are relative to ``directory``."""

    file: str
    directory: Path
    data: Document

    def section(self, *keys: str) -> Document:
        """The mapping at a path of keys; empty if there is none."""
        data = self.data
        for key in keys:
            data = data.get(key, {})
        return data


@dataclass
class Config:
    """All modules, each after those that it requires. ``profiles`` has whether each profile is active."""

    environment: dict[str, str]
    modules: list[Module] = field(default_factory=list)
    profiles: dict[str, bool] = field(default_factory=dict)
    findings: Findings = field(default_factory=Findings)

    def expand(self, template: str, variables: Mapping[str, str] | None = None) -> str:
        """Render a templated field with the environment and ``variables``. Raises CtlError."""
        try:
            text = render(_without_default(template), Fields({**self.environment, **(variables or {})}))
        except CtlError as err:
            fail(f"cannot expand {template} ({err}): compute the value in an environment variable, and use that")
        if "<no value>" in text:
            warn(f"{template} becomes {text}: set the variable in the environment or in skaffold.env")
        return text


def _without_default(template: str) -> str:
    """Express Sprig's ``default``, the one addition to Go's templates that is common, by ``or``."""
    operand = r"""("(?:[^"\\]|\\.)*"|[.\w]+)"""
    template = re.sub(rf"(\{{\{{-?|\()\s*default\s+{operand}\s+{operand}", r"\1 or \3 \2", template)
    return re.sub(rf"(\{{\{{-?|\()\s*{operand}\s*\|\s*default\s+{operand}", r"\1 or \2 \3", template)


def load_config(
    file: Path, root: Path, profiles: Sequence[str], modules: Sequence[str], images: Sequence[str], sources: set[Path]
) -> Config:
    """Read a configuration for the flags ``--profile``, ``--module`` and ``--image``. Raises CtlError."""
    config = Config(_read_environment(root / "skaffold.env", sources))
    requested = [*filter(None, (",".join(profiles) or config.environment.get("SKAFFOLD_PROFILE", "")).split(","))]
    reader = _Reader(config, requested, modules, [flag.partition("=")[0] for flag in images], sources)
    directory = _base_directory(file, root)
    reader.read_file(file, directory, (), (), is_required=not modules)
    for kind, names, known in (("profile", requested, config.profiles), ("module", modules, reader.names)):
        if unknown := [name for name in names if name.removeprefix("-") not in known]:
            fail(f"{relpath(file)} has no {kind} {unknown[0]}: it has {', '.join(sorted(known)) or 'none'}")
    if errors := config.findings.errors:
        commands = [
            shlex.join(["ctl", "dev", "-f", relpath(file), "--profile", ",".join([*requested, name])])
            for name in config.profiles
            if reader.is_supported_with(name, file, directory)
        ]
        hints = [f"Or use a profile that avoids this:{format_commands(commands)}"] if commands else []
        if len(reader.names) > 1:
            hints.append(f"To run only some modules, specify --module: {', '.join(sorted(reader.names))}")
        raise UnsupportedError("\n".join([*errors, *hints]))
    return config


def _read_environment(file: Path, sources: set[Path]) -> dict[str, str]:
    sources.add(file)
    try:
        return {**(parse_env_file(read_text(file), os.environ, warn) if file.is_file() else {}), **os.environ}
    except ValueError as err:
        fail(f"{relpath(file)}: {err}")


def _base_directory(file: Path, root: Path) -> Path:
    """Skaffold resolves paths in its working directory, so a file in a subdirectory may be written for either."""
    paths: list[str] = []
    values: list[object] = [*_read_documents(file)] if file.parent != root else []
    for value in values:  # the list grows during the loop
        values += value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
        paths += [value.partition("*")[0]] if isinstance(value, str) else []
    return max((file.parent, root), key=lambda base: sum(os.path.lexists(base / path) for path in paths))


def _read_documents(file: Path) -> list[Document]:
    try:
        documents = [document for document in yaml_io.load(read_text(file), _Yaml) if document is not None]
    except DecodeError as err:
        fail(f"{relpath(file)}: {err}")
    for document in documents or [None]:
        if not isinstance(document, dict) or not str(document.get("apiVersion")).startswith("skaffold/"):
            fail(f"{relpath(file)}: each document needs an apiVersion such as skaffold/v4beta11")
    # Keys that start with a dot only hold YAML anchors.
    return [{key: value for key, value in item.items() if not str(key).startswith(".")} for item in documents]


def _check_programs(module: Module) -> Iterator[str]:
    """An error for each artifact whose builder cannot run on this host."""
    for index, artifact in enumerate(module.section("build").get("artifacts", ())):
        builder, context = builder_of(artifact), module.directory / artifact.get("context", "")
        if builder and (problem := find_problem(artifact, context)):
            yield (
                f"{module.file}: build.artifacts[{index}].{builder} is not supported: {problem}. "
                f"Fix that, or build it from a Dockerfile with --image {artifact['image']}=DIR"
            )


@dataclass
class _Reader:
    """Adds modules to ``config``. ``overridden`` are the images whose builders do not matter."""

    config: Config
    profiles: Sequence[str]
    selected: Sequence[str]
    overridden: Sequence[str]
    sources: set[Path]
    names: set[str] = field(default_factory=set)
    _visited: dict[tuple[Path, int, bool], set[str]] = field(default_factory=dict)

    def read_file(
        self, file: Path, directory: Path, names: Sequence[str], profiles: Sequence[str], is_required: bool
    ) -> None:
        """Read the modules ``names``, or all. Unless they are required, they are only searched for selected ones."""
        self.sources.add(file)
        where, missing = f"{relpath(file)}:", {*names}
        for index, document in enumerate(_read_documents(file)):
            name = check(document.get("metadata") or {}, CONFIG["metadata"], f"{where} metadata", Findings()).get(
                "name"
            )
            if names and name not in names:
                continue
            missing.discard(name)
            self.names.update([name] if name else [])
            document, active = self._apply_profiles(document, [*profiles, *self.profiles], where)
            key = (file.resolve(), index, is_used := is_required or name in self.selected)
            if key not in self._visited:
                self._visited[key] = active
                self._read_module(file, directory, document, active, is_used)
            elif self._visited[key] != active:
                fail(f"{where} a module is required twice with different profiles: use the same activeProfiles")
        if missing:
            fail(f"{where} there is no module {min(missing)}: correct requires.configs, or set metadata.name")

    def is_supported_with(self, profile: str, file: Path, directory: Path) -> bool:
        """Whether the file would need nothing unsupported with one more profile."""
        trial = _Reader(
            Config(self.config.environment), [*self.profiles, profile], self.selected, self.overridden, set()
        )
        with suppress(CtlError):
            trial.read_file(file, directory, (), (), is_required=not self.selected)
            return not trial.config.findings.errors
        return False

    def _apply_profiles(self, document: Document, requested: Sequence[str], where: str) -> tuple[Document, set[str]]:
        profiles = check(document.pop("profiles", None) or [], [PROFILE], f"{where} profiles", Findings())
        active = active_profiles(profiles, requested, self.config.environment)
        for profile in profiles:
            self.config.profiles[profile["name"]] = self.config.profiles.get(profile["name"]) or profile in active
            if not requested and profile not in active and is_for_local_clusters(profile):
                text = (
                    f"a profile for other local clusters is not active: to use it, specify --profile {profile['name']}"
                )
                self.config.findings.warnings.append(text)
        for profile in active:
            document = apply_profile(document, profile, where)
        return document, {profile["name"] for profile in active}

    def _read_module(self, file: Path, directory: Path, document: Document, active: set[str], is_used: bool) -> None:
        where = f"{relpath(file)}:"
        # These findings are discarded: the module may not be selected, and --image may replace its builders.
        data = check(document, CONFIG, where, Findings())
        for index, artifact in enumerate(data.get("build", {}).get("artifacts", ())):
            for builder in BUILDERS if {artifact["image"], base_name(artifact["image"])} & {*self.overridden} else ():
                document["build"]["artifacts"][index].pop(builder, None)
        for item, written in zip(data.get("requires", ()), document.get("requires") or (), strict=True):
            if all(key in item or value is None for key, value in written.items()):  # it is not remote
                self._read_dependency(item, file, directory, active, is_used)
        if is_used:
            data = check(document, CONFIG, where, self.config.findings)
            self.config.modules.append(module := Module(relpath(file), directory, data))
            self.config.findings.errors += _check_programs(module)

    def _read_dependency(self, item: Document, file: Path, directory: Path, active: set[str], is_used: bool) -> None:
        if "://" in item.get("path", ""):
            raise UnsupportedError(f"{relpath(file)} requires {item['path']}: copy it into the project")
        path = (file.parent / item["path"]).resolve() if item.get("path") else file
        if path.is_dir():
            path = next(filter(Path.is_file, (path / name for name in NAMES)), path / NAMES[0])
        profiles = [
            profile["name"]
            for profile in item.get("activeProfiles", ())
            if not profile.get("activatedBy") or active & {*profile["activatedBy"]}
        ]
        self.read_file(path, directory if path == file else path.parent, item.get("configs", ()), profiles, is_used)
