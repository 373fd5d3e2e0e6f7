"""Reads a skaffold.yaml and the local modules that it requires. Changes nothing."""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from os.path import relpath
from pathlib import Path
from typing import NamedTuple

from knarr.containers.image_names import base_name
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.documents import value_at
from knarr.ctl.dev.project.examples import file_not_found
from knarr.ctl.dev.project.questions import format_options, option_for
from knarr.ctl.dev.project.skaffold.profiles import active_profiles, apply_profile, is_for_local_clusters
from knarr.ctl.dev.project.skaffold.programs import builder_of, find_problem
from knarr.ctl.dev.project.skaffold.schema import BUILDERS, CONFIG, PROFILE, Findings, Scalar, UnsupportedError, check
from knarr.ctl.lib.console.text_files import read_text, warn_about
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.printing.go_template import render
from knarr.ctl.lib.printing.go_values import Fields
from knarr.ctl.projects.compose.interpolation import parse_env_file
from knarr.ctl.projects.progress import warn
from knarr.formats import yaml_reader

NAMES = ("skaffold.yaml", "skaffold.yml")


@dataclass(frozen=True)
class Module:
    """One validated document from skaffold.yaml, with its profiles applied. Paths are relative to ``directory``."""

    file: str
    directory: Path
    data: Document

    def section(self, *keys: str) -> Document:
        """Return the nested mapping at ``keys``, or an empty dict if it is missing."""
        data = self.data
        for key in keys:
            data = data.get(key, {})
        return data


@dataclass
class Config:
    """A loaded Skaffold configuration, with its modules in dependency order.

    ``profiles`` maps each profile name to whether the profile is active.
    """

    environment: dict[str, str]
    modules: list[Module] = field(default_factory=list)
    profiles: dict[str, bool] = field(default_factory=dict)
    findings: Findings = field(default_factory=Findings)

    def inactive_profiles(self) -> list[str]:
        return [name for name, is_active in self.profiles.items() if not is_active]

    def expand(self, template: str, variables: Mapping[str, str] | None = None) -> str:
        """Render a templated field with the environment and ``variables``. Raises CtlError."""
        fields = Fields({**self.environment, **(variables or {})})
        try:
            text = render(_without_default(template), fields)
        except CtlError as err:
            remedy = "compute the value in an environment variable, and use that"
            fail(f"cannot expand {template} ({err}): {remedy}")
        if "<no value>" in text:
            remedy = "set the variable in the environment or in skaffold.env"
            warn(f"{template} becomes {text}: {remedy}")
        return text


def _without_default(template: str) -> str:
    """Rewrite calls to Sprig's ``default`` function with the ``or`` function that is built into Go templates."""
    opening = r"(\{\{-?|\()"
    operand = r"""("(?:[^"\\]|\\.)*"|[.\w]+)"""
    call = rf"{opening}\s*default\s+{operand}\s+{operand}"
    pipeline = rf"{opening}\s*{operand}\s*\|\s*default\s+{operand}"
    template = re.sub(call, r"\1 or \3 \2", template)
    return re.sub(pipeline, r"\1 or \2 \3", template)


def load_config(
    file: Path,
    root: Path,
    profiles: Sequence[str],
    modules: Sequence[str],
    images: Sequence[str],
    sources: set[Path],
) -> Config:
    """Load skaffold.yaml, applying the values of ``--profile``, ``--module`` and ``--image``. Raises CtlError."""
    config = Config(_read_environment(root / "skaffold.env", sources))
    profile_list = ",".join(profiles) or config.environment.get("SKAFFOLD_PROFILE", "")
    requested = [name for name in profile_list.split(",") if name]
    overridden = [flag.partition("=")[0] for flag in images]
    reader = _Reader(config, requested, modules, overridden, sources)
    directory = _base_directory(file, root)
    reader.read_file(file, directory, (), (), is_required=not modules)
    _require_known(file, "profile", requested, config.profiles)
    _require_known(file, "module", modules, reader.names)
    if config.findings.errors:
        hints = _ways_to_avoid_errors(reader, file, directory)
        raise UnsupportedError("\n".join([*config.findings.errors, *hints]))
    return config


def _require_known(file: Path, kind: str, names: Sequence[str], known: Collection[str]) -> None:
    for name in names:
        if name.removeprefix("-") not in known:
            available = ", ".join(sorted(known)) or "none"
            fail(f"{relpath(file)} has no {kind} {name}: it has {available}")


def _ways_to_avoid_errors(reader: _Reader, file: Path, directory: Path) -> list[str]:
    options = []
    for name in reader.config.profiles:
        if reader.is_supported_with(name, file, directory):
            profiles = ",".join([*reader.profiles, name])
            options.append(option_for(("-f", relpath(file)), ("--profile", profiles)))
    hints = []
    if options:
        hints.append(f"Or use a profile that avoids this:{format_options(options)}")
    if len(reader.names) > 1:
        modules = ", ".join(sorted(reader.names))
        hints.append(f"To run only some modules, specify --module: {modules}")
    return hints


def _read_environment(file: Path, sources: set[Path]) -> dict[str, str]:
    sources.add(file)
    if not file.is_file():
        return dict(os.environ)
    try:
        defaults = parse_env_file(read_text(file), os.environ, warn)
    except ValueError as err:
        fail(f"{relpath(file)}: {err}")
    return {**defaults, **os.environ}


def _base_directory(file: Path, root: Path) -> Path:
    """Guess whether the paths in a Skaffold file are relative to the file's directory or to ``root``.

    Either is possible, because Skaffold resolves paths against its working directory. The directory in which more of
    the paths exist is returned.
    """
    if file.parent == root:
        return root
    paths: list[str] = []
    values: list[object] = list(_read_documents(file))
    for value in values:  # the list grows during the loop
        if isinstance(value, dict):
            values += value.values()
        elif isinstance(value, list):
            values += value
        elif isinstance(value, str):
            paths.append(value.partition("*")[0])

    def count_existing(base: Path) -> int:
        return sum(os.path.lexists(base / path) for path in paths)

    return max(file.parent, root, key=count_existing)


def _read_documents(file: Path) -> list[Document]:
    try:
        documents = yaml_reader.load(
            read_text(file), yaml_reader.GO_YAML_3, warn_about(relpath(file)), convert=_keep_text
        )
    except yaml_reader.YamlError as err:
        fail(f"{relpath(file)}: {err}")
    if not documents or not all(str(value_at(item, "apiVersion")).startswith("skaffold/") for item in documents):
        fail(f"{relpath(file)}: each document needs an apiVersion such as skaffold/v4beta11")
    # Top-level keys that start with a dot exist only to hold YAML anchors.
    return [{key: value for key, value in item.items() if not str(key).startswith(".")} for item in documents]


def _keep_text(node: yaml_reader.Node, data: object) -> object:
    """Convert a YAML number or boolean to a string that preserves its original spelling."""
    if not isinstance(data, int | float):
        return data
    scalar = Scalar(node.text)
    scalar.value = data
    return scalar


def _module_name(document: Document, where: str) -> str | None:
    written = document.get("metadata") or {}
    metadata: dict[str, str] = check(written, CONFIG["metadata"], f"{where} metadata", Findings())
    return metadata.get("name")


def _required_file(item: Document, file: Path) -> Path:
    """Return the Skaffold file that a ``requires`` entry in ``file`` refers to."""
    name = item.get("path", "")
    if "://" in name:
        raise UnsupportedError(f"{relpath(file)} requires {name}: copy it into the project")
    path = (file.parent / name).resolve() if name else file
    if not path.is_dir():
        return path
    files = [path / name for name in NAMES]
    return next(filter(Path.is_file, files), files[0])


def _required_profiles(item: Document, active: set[str]) -> list[str]:
    """Return the profiles that a ``requires`` entry activates, given the requiring module's active profiles."""
    names = []
    for profile in item.get("activeProfiles", ()):
        activators = profile.get("activatedBy")
        if not activators or active.intersection(activators):
            names.append(profile["name"])
    return names


def _check_programs(module: Module) -> Iterator[str]:
    """An error for each artifact whose builder cannot run on this host."""
    for index, artifact in enumerate(module.section("build").get("artifacts", ())):
        builder = builder_of(artifact)
        context = module.directory / artifact.get("context", "")
        if builder and (problem := find_problem(artifact, context)):
            yield (
                f"{module.file}: build.artifacts[{index}].{builder} is not supported: {problem}. "
                f"Fix that, or build it from a Dockerfile with --image {artifact['image']}=DIR"
            )


class _Visit(NamedTuple):
    """Identifies a visit to one YAML document. ``is_used`` is False if the module is only searched and not deployed."""

    file: Path
    position: int
    is_used: bool


@dataclass
class _Reader:
    """Reads Skaffold modules and their dependencies into ``config``.

    ``overridden`` lists the images whose builder is replaced by an ``--image`` flag.
    """

    config: Config
    profiles: Sequence[str]
    selected: Sequence[str]
    overridden: Sequence[str]
    sources: set[Path]
    names: set[str] = field(default_factory=set)
    _visited: dict[_Visit, set[str]] = field(default_factory=dict)
    """The active profiles of each module that has already been read."""

    def read_file(
        self, file: Path, directory: Path, names: Sequence[str], profiles: Sequence[str], is_required: bool
    ) -> None:
        """Read the modules listed in ``names`` from a file, or all modules if ``names`` is empty.

        Unless ``is_required`` is set, only the modules selected with ``--module`` and their dependencies are added to
        the configuration.
        """
        self.sources.add(file)
        where = f"{relpath(file)}:"
        missing = set(names)
        for position, written in enumerate(_read_documents(file)):
            name = _module_name(written, where)
            if names and name not in names:
                continue
            missing.discard(name)
            if name:
                self.names.add(name)
            document, active = self._apply_profiles(written, [*profiles, *self.profiles], where)
            is_used = is_required or name in self.selected
            visit = _Visit(file.resolve(), position, is_used)
            if visit not in self._visited:
                self._visited[visit] = active
                self._read_module(file, directory, document, active, is_used)
            elif self._visited[visit] != active:
                remedy = "use the same activeProfiles"
                fail(f"{where} a module is required twice with different profiles: {remedy}")
        if missing:
            remedy = "correct requires.configs, or set metadata.name"
            fail(f"{where} there is no module {min(missing)}: {remedy}")

    def is_supported_with(self, profile: str, file: Path, directory: Path) -> bool:
        """Return whether also activating ``profile`` would avoid all unsupported features."""
        config = Config(self.config.environment)
        trial = _Reader(config, [*self.profiles, profile], self.selected, self.overridden, set())
        with suppress(CtlError):
            trial.read_file(file, directory, (), (), is_required=not self.selected)
            return not config.findings.errors
        return False

    def _apply_profiles(self, document: Document, requested: Sequence[str], where: str) -> tuple[Document, set[str]]:
        """Apply the active profiles to a Skaffold document, and return the result and the profile names."""
        written = document.pop("profiles", None) or []
        profiles = check(written, [PROFILE], f"{where} profiles", Findings())
        active = active_profiles(profiles, requested, self.config.environment)
        for profile in profiles:
            name = profile["name"]
            is_active = profile in active
            self.config.profiles[name] = self.config.profiles.get(name) or is_active
            if not requested and not is_active and is_for_local_clusters(profile):
                self.config.findings.warnings.append(
                    f"a profile for other local clusters is not active: to use it, specify --profile {name}"
                )
        for profile in active:
            document = apply_profile(document, profile, where)
        return document, {profile["name"] for profile in active}

    def _read_module(self, file: Path, directory: Path, document: Document, active: set[str], is_used: bool) -> None:
        where = f"{relpath(file)}:"
        # These findings are discarded: the module may not be selected, and --image may replace its
        # builders.
        data = check(document, CONFIG, where, Findings())
        self._remove_overridden_builders(document, data)
        written_items = document.get("requires") or ()
        for item, written in zip(data.get("requires", ()), written_items, strict=True):
            # The check has removed the keys of remote modules.
            is_local = all(key in item or value is None for key, value in written.items())
            if is_local:
                required = _required_file(item, file)
                if not required.exists():
                    self.sources.add(required)
                    remedy = "fetch it if it is a Git submodule, or correct the path"
                    problem = f"{where} requires {relpath(required)}, which does not exist: {remedy}"
                    raise CtlError(problem) from file_not_found(required)
                base = directory if required == file else required.parent
                self.read_file(required, base, item.get("configs", ()), _required_profiles(item, active), is_used)
        if not is_used:
            return
        data = check(document, CONFIG, where, self.config.findings)
        module = Module(relpath(file), directory, data)
        self.config.modules.append(module)
        self.config.findings.errors += _check_programs(module)

    def _remove_overridden_builders(self, document: Document, checked: Document) -> None:
        artifacts = checked.get("build", {}).get("artifacts", ())
        for index, artifact in enumerate(artifacts):
            image = artifact["image"]
            if image in self.overridden or base_name(image) in self.overridden:
                written = document["build"]["artifacts"][index]
                for builder in BUILDERS:
                    written.pop(builder, None)
