"""Finds and reads a project's Compose files and env files, following ``extends`` and ``include``."""

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, cast

from knarr.ctl.lib.console.text_files import read_stdin, read_text, text_of
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose import scalars
from knarr.ctl.projects.compose.interpolation import Warn, interpolate, parse_env_file
from knarr.ctl.projects.compose.limits import DEPTH_MAX, TEXT_MAX, Budget
from knarr.ctl.projects.compose.merge import KeyPath, merge, plain
from knarr.ctl.projects.compose.portability import portability_warnings
from knarr.ctl.projects.compose.project import RESOURCES, Project, apply_defaults, check, is_true
from knarr.ctl.projects.compose.schema import FILE, Data, Expander, Item, SpelledPath
from knarr.formats import yaml_reader
from knarr.formats.text import NOT_UTF8, has_invalid_bytes, to_unicode

NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDES = tuple(f"{stem}.override.{suffix}" for stem in ("compose", "docker-compose") for suffix in ("yml", "yaml"))
STDIN = Path("-")
_READER = "reader"
"""A temporary key that links an included service to the loader of its own project, for resolving variables."""
_DIALECT = yaml_reader.GO_YAML_3._replace(tags=("!override", "!reset"))

StandIn = Callable[[Path, str], Path]
"""A callback that takes a missing env file and a service name, and returns a file to read instead.

The service name is empty for the project's .env file.
"""


@dataclass(frozen=True)
class Options:
    """Options for loading a Compose project, including the global flags of ``ctl compose``."""

    files: Sequence[str] = ()
    project_name: str = ""
    project_directory: str = ""
    env_files: Sequence[str] = ()
    profiles: Sequence[str] = ()
    compatibility: bool = False
    defaults: Mapping[str, str] = field(default_factory=dict, repr=False)
    """Fallback values for variables that are unset or empty in the environment and the env files."""
    stand_in: StandIn | None = None
    is_for_printing: bool = False
    """Whether to preserve ``label_file`` and the original spelling of absolute paths, for ``ctl compose config``."""
    reads_env_files: bool = True
    """Whether to replace the ``env_file`` of each service with its variables."""
    checks_consistency: bool = True
    """Whether to refuse a project that cannot run, for example because it uses an undefined volume."""
    resolves_paths: bool = True
    """Whether the result has absolute paths. A project without them can only be printed."""
    normalizes: bool = True
    """Whether to add what the files imply, such as the default network. A project without it can only be printed."""


@dataclass(frozen=True)
class _Tagged:
    """A YAML value that was tagged with ``!override``. For ``!reset``, the value is None."""

    value: Any


def _keep_tag(node: yaml_reader.Node, data: object) -> object:
    if node.tag == "!reset":
        return _Tagged(None)
    return _Tagged(data) if node.tag == "!override" else data


def load(
    options: Options,
    cwd: Path,
    environment: Mapping[str, str],
    warn: Warn,
    names: Sequence[str] = (),
    sources: set[Path] | None = None,
) -> Project:
    """Load a project, selecting the services of its active profiles plus ``names``. Raises CtlError.

    Every path that is read or looked for is added to ``sources``, even if loading fails.
    """
    reader, files, documents = _open(options, cwd, environment, warn, sources)
    variables = reader.variables
    name = variables["COMPOSE_PROJECT_NAME"]
    merged = reader.merged(documents)
    for warning in portability_warnings(merged):
        warn(warning)
    model = apply_defaults(merged, name, options.normalizes)
    profiles = {*(options.profiles or map(str.strip, variables.get("COMPOSE_PROFILES", "").split(",")))}
    inactive = {
        key: model["services"].pop(key)
        for key, service in list(model["services"].items())
        if service.get("profiles") and not profiles & {"*", *service["profiles"]}
    }
    project = Project(name, reader.directory, files, variables, model, inactive)
    selected = project.choose([*project.services, *names], options.checks_consistency)
    if options.checks_consistency:
        check(selected)
    for key, service in (selected.services | selected.inactive).items():
        untyped = cast(Data, service)  # it still has the keys that only the loader knows
        own_reader = untyped.pop(_READER, reader)
        if key not in selected.inactive:
            with _error_context(f'service "{key}"'):
                for container in (untyped, *untyped.get("pre_start", ())):
                    _read_environment(key, container, own_reader)
    return selected if options.resolves_paths else replace(selected, model=_with_spellings(selected.model))


def load_uninterpolated(options: Options, cwd: Path, environment: Mapping[str, str], warn: Warn) -> Data:
    """Return the merged files with their variables left in place, and without defaults. Raises CtlError."""
    reader, _, documents = _open(options, cwd, environment, warn, None)
    model = replace(reader, interpolates=False).merged(documents)
    for service in model["services"].values():
        service.pop(_READER, None)
    name = {"name": reader.variables["COMPOSE_PROJECT_NAME"]} if options.normalizes else {}
    return {**name, **_with_spellings(model)}


def _with_spellings(value: Any) -> Any:
    """Return a copy of a model in which each SpelledPath is replaced by its spelling."""
    if isinstance(value, dict):
        return {key: _with_spellings(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_with_spellings(item) for item in value]
    return value.spelling if isinstance(value, SpelledPath) else value


def _open(
    options: Options, cwd: Path, environment: Mapping[str, str], warn: Warn, sources: set[Path] | None
) -> tuple[_Reader, list[Path], list[tuple[Path, Any]]]:
    """Find and parse the project's files. Return (reader, file paths, YAML documents)."""
    env_files = options.env_files or [*filter(None, environment.get("COMPOSE_ENV_FILES", "").split(","))]
    start = _absolute(cwd, options.project_directory)
    if options.files and not options.project_directory:
        start = _absolute(cwd, options.files[0]).parent
    reader = _Reader(start, {"PWD": str(cwd), **environment}, warn, Budget(), set() if sources is None else sources)
    reader = replace(reader, options=options)
    reads_dot_env = not env_files and not is_true(environment, "COMPOSE_DISABLE_ENV_FILE")
    if env_files or reads_dot_env:
        reader = reader.with_env_files(start, [cwd / name for name in env_files])
    compose_files = reader.variables.get("COMPOSE_FILE", "").split(reader.variables.get("COMPOSE_PATH_SEPARATOR", ":"))
    files = [STDIN if name == "-" else _absolute(cwd, name) for name in options.files or compose_files if name]
    if not files:
        files = _find_files(start, warn)
        reader.sources.update(files[0].with_name(name) for name in OVERRIDES)
    directory = start if options.project_directory or files[0] == STDIN else files[0].parent
    if directory != start and reads_dot_env:
        reader = reader.with_env_files(directory)
    reader, variables = replace(reader, directory=directory), reader.variables
    variables |= {name: value for name, value in options.defaults.items() if not variables.get(name)}
    documents = reader.documents(files)
    name = _project_name(options.project_name or variables.get("COMPOSE_PROJECT_NAME", ""), documents, reader)
    variables["COMPOSE_PROJECT_NAME"] = name
    if options.compatibility:
        variables["COMPOSE_COMPATIBILITY"] = "true"
    return reader, files, documents


@contextmanager
def _error_context(where: object) -> Iterator[None]:
    """Convert a ValueError to a CtlError prefixed with its location."""
    try:
        yield
    except ValueError as err:
        fail(f"{where}: {err}")


def _absolute(cwd: Path, name: str) -> Path:
    return Path(os.path.normpath(cwd / name))


def _find_files(start: Path, warn: Warn) -> list[Path]:
    """Search ``start`` and its parents for a Compose file, and return it with its override file, if any."""
    for directory in (start, *start.parents):
        if main := first_file(directory, NAMES, warn):
            return [*filter(None, (main, first_file(directory, OVERRIDES, warn)))]
    fail(f"there is no compose.yaml in {start} or its parents: change to the project directory, or use -f")


def first_file(directory: Path, names: Sequence[str], warn: Warn) -> Path | None:
    """Return the first file in ``names`` that exists in ``directory``, and warn about any others.

    Raises CtlError if an earlier name is a broken symlink.
    """
    first = None
    for path in (directory / name for name in names):
        if first is None and path.is_symlink() and not path.exists():
            fail(f"{path} is a broken symbolic link: repair or remove it")
        if first is None and path.is_file():
            first = path
        elif first and path.is_file() and not path.samefile(first):
            warn(f"{path} is ignored, because {first.name} takes precedence")
    return first


def _project_name(explicit: str, documents: Sequence[tuple[Path, Any]], reader: _Reader) -> str:
    if explicit and not re.fullmatch(r"[a-z0-9][a-z0-9_-]*", explicit):
        fail(f'invalid project name "{explicit}": use lowercase letters and digits, and "-" or "_" after the first')
    name = reader.directory.name
    if not explicit:
        for file, document in documents:
            if isinstance(document, dict) and "name" in document:
                written = reader.parse(file, {"name": document["name"]})[0].get("name")
                if document["name"] and not written:
                    reader.warn(f"{file}: name is empty. {scalars.REFUSED_BY_COMPOSE}: set its variable")
                name = written or name
    derived = explicit or re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")
    if not derived:
        fail(f'cannot derive a project name from "{name}", which has no ASCII letters or digits: set one with -p')
    return derived


def _read_environment(key: str, service: Data, reader: _Reader) -> None:
    """Replace ``env_file`` and ``label_file`` with their content, and resolve variables that have no value."""
    variables = reader.variables
    inline = {
        name: variables.get(name) if value is None else value for name, value in service.get("environment", {}).items()
    }
    environment: dict[str, str] = {}
    for file in service.pop("env_file", ()) if reader.options.reads_env_files else ():
        if "path" not in file:
            raise ValueError("an item of env_file needs a path")
        reader.sources.add(Path(file["path"]))
        if file.get("required", True) or Path(file["path"]).exists():
            known = {**environment, **{name: value for name, value in inline.items() if value is not None}, **variables}
            environment |= reader.env_file(reader.locate(Path(file["path"]), key), known, "format" in file)
    if environment or inline:
        service["environment"] = environment | inline
    labels: dict[str, str] = {}
    for file in service.get("label_file", ()):
        labels |= reader.env_file(Path(file), labels)
    if labels:
        service["labels"] = labels | service.get("labels", {})
    if not reader.options.is_for_printing:
        service.pop("label_file", None)
    if reader.options.normalizes and (arguments := service.get("build", {}).get("args")):
        values = {name: variables.get(name) if value is None else value for name, value in arguments.items()}
        service["build"]["args"] = {name: value for name, value in values.items() if value is not None}
    reader.budget.charge(inline, service.get("build", {}).get("args"))


@dataclass(frozen=True)
class _Reader:
    """Reads Compose files, resolving relative paths against ``directory``."""

    directory: Path
    variables: dict[str, str]
    warn: Warn
    budget: Budget
    sources: set[Path]
    including: tuple[Path, ...] = ()
    """The chain of ``include`` files that led to the files being read."""
    options: Options = field(default_factory=Options)
    interpolates: bool = True
    project_directory: Path | None = None
    """The directory of the main project, if ``include`` or ``extends`` led to the files being read."""
    _bases: dict[Path, tuple[Data, list[KeyPath]]] = field(default_factory=dict)
    """Cache of the parsed files that ``extends`` refers to."""

    def __deepcopy__(self, memo: object) -> _Reader:
        return self  # services that refer to their reader are copied when they are merged

    def with_env_files(self, directory: Path, files: Sequence[Path] = ()) -> _Reader:
        """Return a reader for ``directory`` with the variables from ``files`` added. The default file is ``.env``."""
        added: dict[str, str] = {}
        default = directory / ".env"
        self.sources.update(files or [default])
        if not files and (default.is_fifo() or (default.is_symlink() and not default.exists())):
            self.warn(f"{default} is ignored, because it is a pipe or a broken symbolic link: replace it with a file")
        for file in files or filter(Path.is_file, [self.locate(default, "")]):
            added |= self.env_file(file, added | self.variables)
        return replace(self, directory=directory, variables=added | self.variables, _bases={})

    def locate(self, file: Path, service: str) -> Path:
        """Return the path of an env file, or of the configured substitute if the file is missing."""
        stand_in = self.options.stand_in
        return stand_in(file, service) if stand_in and not os.path.lexists(file) else file

    def env_file(self, file: Path, variables: Mapping[str, str], is_raw: bool = False) -> dict[str, str]:
        """The variables that an env file sets."""
        if file == Path(os.devnull):  # it must not be watched
            return {}
        self.sources.add(file)
        text = read_text(file, TEXT_MAX)
        with _error_context(file):
            if is_raw:
                values = dict(re.findall(r"^[ \t]*([^#=\s][^=\n]*)=(.*)", text, re.MULTILINE))
                values |= {name: variables[name] for name in map(str.strip, text.splitlines()) if name in variables}
                if invalid := [name for name, value in values.items() if has_invalid_bytes(name + value)]:
                    raise ValueError(f"{to_unicode(invalid[0])} is {NOT_UTF8}")
            else:
                values = parse_env_file(text, variables, self.warn)
            self.budget.charge(text, values)
        return values

    def documents(self, files: Sequence[Path]) -> list[tuple[Path, Any]]:
        """Parse Compose files into (path, YAML document) pairs. Raises CtlError if all files are empty."""
        documents = []
        self.sources.update(files)
        for file in files:
            text = text_of("stdin", read_stdin(TEXT_MAX)) if file == STDIN else read_text(file, TEXT_MAX)
            with _error_context(file):
                self.budget.charge_file()
                self.budget.charge(text)
                loaded = yaml_reader.load(text, _DIALECT, partial(self._warn_about, file), convert=_keep_tag)
                documents += [(file, document) for document in loaded]
        return documents or fail(f"{files[0]} is empty")

    def _warn_about(self, file: Path, message: str) -> None:
        self.warn(f"{file}: {message}")

    def merged(self, documents: Sequence[tuple[Path, Any]]) -> Data:
        """Merge the documents into one model, resolving ``extends`` and ``include``."""
        model: Data = {}
        for file, document in documents:
            later, resets = self.parse(file, document)
            with _error_context(file):
                later["services"] = {
                    key: self._resolve_extends(file, later, resets, key) for key in later.get("services", {})
                }
                for include in later.pop("include", ()):
                    self._include(file, include, later)
                model = self._merge(model, later, resets)
        for service in model["services"].values():
            if "build" in service:
                service["build"].setdefault("context", self._expander(self.warn).expand(".", scalars.path))
            if self.including:
                service.setdefault(_READER, self)
        for key in filter(model.get, ("models", "jobs")):
            self.warn(f"ctl compose ignores the unsupported top-level key {key}")
        for key, volume in model.get("volumes", {}).items():
            options = volume.get("driver_opts", {})
            if options.get("o") == "bind" and "device" in options and not isinstance(options["device"], SpelledPath):
                if volume.get("driver") != "local" and not options["device"].startswith(("/", "$")):
                    self.warn(f"volumes.{key}: add 'driver: local', or Docker Compose will not resolve the device")
                options["device"] = self._expander(self.warn).expand(options["device"], scalars.path)
        model = {key: value for key, value in model.items() if key not in ("name", "version")}
        return model if self.including else cast(Data, plain(model))

    def _expander(self, warn: Warn) -> Expander:
        base = None
        if not self.options.resolves_paths:
            base = os.path.relpath(self.directory, self.project_directory) if self.project_directory else ""
        return Expander(self.directory, warn, self.options.is_for_printing, not self.interpolates, base)

    def _merge(self, base: Data, later: Data, resets: Sequence[KeyPath] = (), at: KeyPath = ()) -> Data:
        self.budget.charge(base, later)
        return merge(base, later, resets, at)

    def parse(self, file: Path, document: object) -> tuple[Data, list[KeyPath]]:
        """Return a document in its long form, and the paths of its ``!reset`` and ``!override`` tags."""
        resets: list[KeyPath] = []
        with _error_context(file):
            interpolated = self._interpolate(document, (), resets)
            model = self._expander(partial(self._warn_about, file)).expand(interpolated, FILE)
        # Docker Compose rewrites the paths in an included or extended file before it merges that file.
        if self.project_directory:
            for service in model.get("services", {}).values():
                for item in service.get("env_file", ()):
                    if isinstance(item, Item) and "path" in item:
                        item.written = os.path.relpath(item["path"], self.project_directory)
        return model, resets

    def _interpolate(self, value: object, at: KeyPath, resets: list[KeyPath]) -> object:
        if isinstance(value, _Tagged):
            resets += [at] if at else []
            value = value.value
        if isinstance(value, dict):
            items = {str(key): self._interpolate(item, (*at, str(key)), resets) for key, item in value.items()}
            return {key: item for key, item in items.items() if value.get(key) != _Tagged(None)}
        if isinstance(value, list):
            return [self._interpolate(item, (*at, "[]"), resets) for item in value if item != _Tagged(None)]
        try:
            if isinstance(value, str) and self.interpolates:
                value = interpolate(value, self.variables, self.warn)
            self.budget.charge(value)
            if at[:1] == ("services",) and at[2:] == ("ports", "[]"):
                self.budget.charge_port_range(str(value))
        except ValueError as err:
            raise ValueError(f"{'.'.join(at)}: {err}") from err
        return value

    def _resolve_extends(self, file: Path, model: Data, resets: list[KeyPath], key: str, chain: KeyPath = ()) -> Data:
        """Return the service ``key`` with its ``extends`` resolved.

        ``chain`` tracks visited services to detect cycles.
        """
        if (step := f"{key} in {file}") in chain:
            fail(f"circular reference of extends: {' -> '.join((*chain, step))}")
        if len(chain) > DEPTH_MAX:
            fail(f"{chain[0]}: extends is nested more than {DEPTH_MAX} levels deep: combine some of the services")
        if key not in model.get("services", {}):
            fail(f'{chain[-1]} extends the service "{key}", which is not defined in {file}')
        service = dict(model["services"][key])
        if not (extends := service.pop("extends", None)):
            return service
        own_resets = [key_path[2:] for key_path in resets if key_path[:2] == ("services", key) and key_path[2:]]
        reader = self
        if "file" in extends:
            file = Path(extends["file"])
            reader = replace(self, directory=file.parent, project_directory=self.project_directory or self.directory)
            if file not in self._bases:
                self._bases[file] = reader.parse(*reader.documents([file])[0])
            model, resets = self._bases[file]
        base = reader._resolve_extends(file, model, resets, extends.get("service", ""), (*chain, step))
        return self._merge(base, service, own_resets, ("services", key))

    def _include(self, file: Path, include: Data | str, model: Data) -> None:
        """Add an included project's services and resources to ``model``. Values in ``model`` take precedence."""
        if isinstance(include, str):
            fail(f"{file}: cannot include {include} without interpolating its variables")
        files = [Path(path) for path in include.get("path", ())] or fail(f"{file}: an include has no path")
        chain = (*self.including, file)
        if repeated := next((path for path in files if path in chain), None):
            fail(f"include cycle detected: {' -> '.join(map(str, (*chain, repeated)))}")
        if len(chain) > DEPTH_MAX:
            fail(
                f"{chain[0]}: include is nested more than {DEPTH_MAX} levels deep: look for a file that includes itself"
            )
        directory = Path(include.get("project_directory", files[0].parent))
        reader = self.with_env_files(directory, [*map(Path, include.get("env_file", ()))])
        reader = replace(reader, including=chain, project_directory=self.project_directory or self.directory)
        included = reader.merged(reader.documents(files))
        for kind in ("services", *RESOURCES):
            imported = included.get(kind, {})
            local = model.get(kind, {})
            overridden = {
                key: self._merge(imported[key], local[key], at=(kind, key)) for key in imported if key in local
            }
            model[kind] = imported | local | overridden
