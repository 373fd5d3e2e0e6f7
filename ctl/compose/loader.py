"""Finds and reads the files of a project: env files, Compose files, and what those extend and include.

Pure, but for reading these files. The caller passes the environment.
"""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from control.api import yamltext
from ctl.compose.fields import FILE, Data, long_form
from ctl.compose.merging import Place, merge
from ctl.compose.project import RESOURCES, Project, check, complete
from ctl.compose.variables import Warn, interpolate, parse_env_file
from ctl.console.reading import read_text, text_of
from ctl.errors import fail

NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDES = tuple(f"{stem}.override.{end}" for stem in ("compose", "docker-compose") for end in ("yml", "yaml"))
STDIN = Path("-")
_OWN_VARIABLES = "variables"
"""The key under which an included service keeps the variables of its project, until its environment is read."""
_BOOLEAN = "tag:yaml.org,2002:bool"


@dataclass(frozen=True)
class Options:
    """The flags that stand before the command."""

    files: Sequence[str] = ()
    project_name: str = ""
    project_directory: str = ""
    env_files: Sequence[str] = ()
    profiles: Sequence[str] = ()


@dataclass(frozen=True)
class _Tagged:
    """A value with ``!override``; None for ``!reset``."""

    value: Any


class _Yaml(yamltext.Loader):
    """Reads YAML as Compose does: ``yes``, ``no``, ``on`` and ``off`` are text."""

    yaml_implicit_resolvers = {  # noqa: RUF012 (the library's table)
        first: [pair for pair in pairs if pair[0] != _BOOLEAN or first in "tTfF"]
        for first, pairs in yamltext.Loader.yaml_implicit_resolvers.items()
    }

    def construct_override(self, node: yaml.Node) -> _Tagged:
        if isinstance(node, yaml.MappingNode):
            return _Tagged(self.construct_mapping(node, deep=True))
        return _Tagged(self.construct_sequence(node, deep=True) if isinstance(node, yaml.SequenceNode) else node.value)


_Yaml.add_constructor("!override", _Yaml.construct_override)
_Yaml.add_constructor("!reset", lambda loader, node: _Tagged(None))


def load(options: Options, cwd: Path, environment: Mapping[str, str], warn: Warn, names: Sequence[str] = ()) -> Project:
    """The project with the services of its active profiles, and the services ``names``. Raises CtlError."""
    named = options.env_files or [*filter(None, environment.get("COMPOSE_ENV_FILES", "").split(","))]
    start = _absolute(cwd, options.project_directory)
    if options.files and not options.project_directory:
        start = _absolute(cwd, options.files[0]).parent
    variables = _with_env_files(environment, [cwd / name for name in named], start, warn)
    listed = variables.get("COMPOSE_FILE", "").split(variables.get("COMPOSE_PATH_SEPARATOR", ":"))
    files = [STDIN if name == "-" else _absolute(cwd, name) for name in options.files or listed if name]
    files = files or _find_files(start)
    directory = start if options.project_directory or files[0] == STDIN else files[0].parent
    if directory != start and not named:
        variables = _with_env_files(variables, [], directory, warn)
    reader = _Reader(directory, variables, warn)
    documents = [(file, document) for file in files for document in _documents(file)]
    name = _name(options.project_name or variables.get("COMPOSE_PROJECT_NAME", ""), documents, reader)
    variables["COMPOSE_PROJECT_NAME"] = name
    model = reader.merged(documents)
    complete(model, name)
    profiles = {*(options.profiles or map(str.strip, variables.get("COMPOSE_PROFILES", "").split(",")))}
    inactive = {
        key: model["services"].pop(key)
        for key, service in list(model["services"].items())
        if service.get("profiles") and not profiles & {"*", *service["profiles"]}
    }
    project = Project(name, directory, files, variables, model, inactive)
    chosen = project.choose([*project.services, *names])
    check(chosen)
    for service in chosen.services.values():
        _read_environment(service, service.pop(_OWN_VARIABLES, variables), warn)
    for service in chosen.inactive.values():
        service.pop(_OWN_VARIABLES, None)
    return chosen


def _absolute(cwd: Path, name: str) -> Path:
    return Path(os.path.normpath(cwd / name))


def _find_files(start: Path) -> list[Path]:
    """The Compose file of the nearest directory that has one, and its override file."""
    for directory in (start, *start.parents):
        main, override = ([directory / n for n in names if (directory / n).is_file()] for names in (NAMES, OVERRIDES))
        if main:
            return [main[0], *override[:1]]
    fail(f"there is no compose.yaml in {start} or above it: go to the project, or name its file with -f")


def _name(given: str, documents: Sequence[tuple[Path, Any]], reader: "_Reader") -> str:
    if given and not re.fullmatch(r"[a-z0-9][a-z0-9_-]*", given):
        fail(f'invalid project name "{given}": use lowercase letters and digits, and "-" or "_" after the first')
    name = reader.directory.name
    for file, document in documents if not given else ():
        if isinstance(document, dict) and "name" in document:
            name = reader.parse(file, {"name": document["name"]})[0].get("name") or name
    name = given or re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")
    return name or fail(f"{reader.directory} gives the project no name: name it with -p")


def _with_env_files(variables: Mapping[str, str], files: Sequence[Path], directory: Path, warn: Warn) -> dict[str, str]:
    """``variables``, and what ``files`` add to them. Without files, the directory's ``.env`` adds to them."""
    added: dict[str, str] = {}
    for file in files or [path for path in [directory / ".env"] if path.is_file()]:
        added |= _read_env_file(file, {**added, **variables}, warn)
    return {**added, **variables}


def _read_env_file(file: Path, variables: Mapping[str, str], warn: Warn, is_raw: bool = False) -> dict[str, str]:
    text = read_text(file)
    if is_raw:
        return dict(re.findall(r"^[ \t]*([^#=\s][^=\n]*)=(.*)", text, re.MULTILINE))
    try:
        return parse_env_file(text, variables, warn)
    except ValueError as err:
        fail(f"{file}: {err}")


def _read_environment(service: Data, variables: Mapping[str, str], warn: Warn) -> None:
    """Replace ``env_file`` and ``label_file`` by their content, and give values to the names that have none."""
    own = {
        name: variables.get(name) if value is None else value for name, value in service.get("environment", {}).items()
    }
    environment: dict[str, str] = {}
    for file in service.pop("env_file", ()):
        if file.get("required", True) or Path(file["path"]).exists():
            known = {**environment, **{name: value for name, value in own.items() if value is not None}, **variables}
            environment |= _read_env_file(Path(file["path"]), known, warn, "format" in file)
    if environment or own:
        service["environment"] = environment | own
    for file in reversed(service.pop("label_file", ())):
        service["labels"] = _read_env_file(Path(file), variables, warn) | service.get("labels", {})
    if arguments := service.get("build", {}).get("args"):
        values = {name: variables.get(name) if value is None else value for name, value in arguments.items()}
        service["build"]["args"] = {name: value for name, value in values.items() if value is not None}


def _documents(file: Path) -> list[Any]:
    text = text_of("stdin", sys.stdin.buffer.read()) if file == STDIN else read_text(file)
    try:
        return yamltext.load(text, _Yaml) or fail(f"{file} is empty")
    except ValueError as err:
        fail(f"{file}: {err}")


@dataclass(frozen=True)
class _Reader:
    """Reads Compose files whose relative paths begin at ``directory``."""

    directory: Path
    variables: Mapping[str, str]
    warn: Warn
    including: tuple[Path, ...] = ()
    """The files that include these."""

    def merged(self, documents: Sequence[tuple[Path, Any]]) -> Data:
        """The documents as one model, with what they extend and include."""
        model: Data = {}
        for file, document in documents:
            later, resets = self.parse(file, document)
            later["services"] = {key: self._extended(file, later, resets, key) for key in later.get("services", {})}
            for include in later.pop("include", ()):
                self._include(file, include, later)
            model = merge(model, later, resets)
        for service in model["services"].values():
            if "build" in service:
                service["build"].setdefault("context", str(self.directory))
            if self.including:
                service.setdefault(_OWN_VARIABLES, self.variables)
        for options in (volume.get("driver_opts", {}) for volume in model.get("volumes", {}).values()):
            if options.get("o") == "bind" and "device" in options:
                options["device"] = long_form(options["device"], Path, self.directory)
        return {key: value for key, value in model.items() if key not in ("name", "version")}

    def parse(self, file: Path, document: Any) -> tuple[Data, list[Place]]:
        """A document in its long form, and the places of its ``!reset`` and ``!override``."""
        resets: list[Place] = []
        try:
            return long_form(self._interpolated(document, (), resets), FILE, self.directory), resets
        except ValueError as err:
            fail(f"{file}: {err}")

    def _interpolated(self, value: Any, at: Place, resets: list[Place]) -> Any:
        if isinstance(value, _Tagged):
            resets += [at] if at else []
            value = value.value
        if isinstance(value, dict):
            items = {str(key): self._interpolated(item, (*at, str(key)), resets) for key, item in value.items()}
            return {key: item for key, item in items.items() if value.get(key) != _Tagged(None)}
        if isinstance(value, list):
            return [self._interpolated(item, (*at, "[]"), resets) for item in value if item != _Tagged(None)]
        try:
            return interpolate(value, self.variables, self.warn) if isinstance(value, str) else value
        except ValueError as err:
            raise ValueError(f"{'.'.join(at)}: {err}") from None

    def _extended(self, file: Path, model: Data, resets: list[Place], key: str, way: Place = ()) -> Data:
        """A service of ``model``, merged into the one that it extends. ``way`` has the services that extend it."""
        if (step := f"{key} in {file}") in way:
            fail(f"circular reference of extends: {' -> '.join((*way, step))}")
        if key not in model.get("services", {}):
            fail(f'{way[-1]} extends the service "{key}", which {file} does not have')
        service = dict(model["services"][key])
        if not (extends := service.pop("extends", None)):
            return service
        own_resets = [place[2:] for place in resets if place[:2] == ("services", key) and place[2:]]
        reader = self
        if "file" in extends:
            file = Path(extends["file"])
            reader = replace(self, directory=file.parent)
            model, resets = reader.parse(file, _documents(file)[0])
        base = reader._extended(file, model, resets, extends.get("service", ""), (*way, step))
        return merge(base, service, own_resets)

    def _include(self, file: Path, include: Data, model: Data) -> None:
        """Add the services and resources of another project to ``model``, whose own values override them."""
        files = [Path(path) for path in include.get("path", ())] or fail(f"{file}: an include has no path")
        if files[0] in (way := (*self.including, file)):
            fail(f"include cycle detected: {' -> '.join(map(str, (*way, files[0])))}")
        directory = Path(include.get("project_directory", files[0].parent))
        variables = _with_env_files(self.variables, [*map(Path, include.get("env_file", ()))], directory, self.warn)
        reader = _Reader(directory, variables, self.warn, way)
        included = reader.merged([(each, document) for each in files for document in _documents(each)])
        for kind in ("services", *RESOURCES):
            model[kind] = merge(included.get(kind, {}), model.get(kind, {}))
