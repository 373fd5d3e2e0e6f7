"""Builds a project's file watch rules from ``develop.watch``, with validation and defaults."""

import fnmatch
import os
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from knarr.cri_runtime.build.context.ignore import DOCKERIGNORE, Ignore, IgnoreError
from knarr.ctl.client.objects.manifests import has_objects
from knarr.ctl.lib.console.text_files import SUFFIXES
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile, read_ignore
from knarr.ctl.projects.compose.model import Hook, Service, WatchRule
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.watch.installed import installed_files

ACTIONS = ("sync", "sync+restart", "sync+exec", "restart", "rebuild")
RELOAD = "reload"
"""The watch action that reloads the project when a file such as compose.yaml changes."""
ALL_FILES, FILES_WITH_OBJECTS = "<all files>", "<files with objects>"
"""Special final path components that mean "all files in this tree" and "the manifests in this directory"."""

_DATABASE_DIRECTORIES = ("/var/lib/postgresql", "/var/lib/mysql", "/var/lib/redis", "/data/db")
"""Where common database images keep their files."""
_TEMPORARY_NAMES = (
    pattern
    for patterns in (
        ".git .hg .svn .DS_Store __pycache__ .pytest_cache .mypy_cache .ruff_cache",
        "*~ .*.sw[a-px] 4913",  # vim, which creates 4913 to test a directory
        ".#* #*#",  # Emacs
        ".idea *___jb_tmp___ *___jb_old___",  # JetBrains
        ".goutputstream-* .*.kate-swp *.crswap *.vsctmp",  # GNOME, Kate, Chromium, VS Code
    )
    for pattern in patterns.split()
)
_TEMPORARY = re.compile("|".join(map(fnmatch.translate, _TEMPORARY_NAMES)))


@dataclass(frozen=True)
class Rule:
    """A watch rule, which triggers an action for a service when a file under ``path`` changes.

    Host paths have their symlinks resolved. ``hook`` is ignored when rules are compared.
    """

    service: str
    action: str
    path: Path
    target: str = ""
    """The destination of ``path`` in the container, or an empty string if the rule copies nothing."""
    ignore: tuple[str, ...] = ()
    include: tuple[str, ...] = ()
    """The patterns of files to watch. Like ``ignore``, they are relative to ``path``."""
    context: Path | None = None
    """The build context, if it contains ``path``."""
    dockerignore: tuple[str, ...] = ()
    """The .dockerignore patterns, relative to the build context."""
    mounted: tuple[Path, ...] = ()
    """Bind mounts that the rule skips, because the container sees their changes directly or they hold a database."""
    initial_sync: bool = False
    needs_objects: bool = False
    """Whether the rule applies only to files that contain Kubernetes objects."""
    is_installed: bool = False
    """Whether ``path`` is a file such as requirements.txt, which needs a rebuild even though it is bind-mounted."""
    hook: Hook | None = field(default=None, compare=False)

    def matches(self, path: Path | str) -> bool:
        """Return whether the rule matches a path, which must be inside the watched path."""
        return self._matches_name(str(path)) and (not self.needs_objects or has_objects(Path(path)))

    def concerns(self, path: Path) -> bool:
        """Return whether a change to ``path`` could affect the files that this rule watches.

        ``path`` need not be inside the rule's directory.
        """
        if path.is_relative_to(self.path):
            return self._matches_name(str(path)) or (not self.skips(str(path)) and os.path.isdir(path))  # noqa: PTH112 - never raises
        return self.path.is_relative_to(path)

    def _matches_name(self, path: str) -> bool:
        if self._excludes(path, Ignore.excludes):
            return False
        return not self.include or _patterns(self.include).excludes(_relative(path, self.path) or self.path.name)

    def skips(self, directory: str) -> bool:
        """Return whether a directory can be skipped because the rule matches nothing in it."""
        is_flat = self.action == RELOAD and bool(self.ignore) and directory != str(self.path)
        return is_flat or self._excludes(directory, Ignore.prunes)

    def _excludes(self, path: str, test: Callable[[Ignore, str], bool]) -> bool:
        if self.mounted and any(f"{path}/".startswith(f"{mount}/") for mount in self.mounted):
            return True
        if not (name := _relative(path, self.path)):
            return False
        if any(map(_TEMPORARY.match, name.split("/"))) or (self.ignore and test(_patterns(self.ignore), name)):
            return True
        return bool(self.context and test(_patterns(self.dockerignore), _relative(path, self.context)))

    def target_of(self, path: Path, is_directory: bool) -> str:
        """Map a host path to its container path. For a single file, a trailing slash makes the target a directory."""
        if path == self.path and not is_directory and self.target.endswith("/"):
            return posixpath.normpath(posixpath.join(self.target, path.name))
        return posixpath.normpath(posixpath.join(self.target, path.relative_to(self.path).as_posix()))


def _relative(path: str, directory: Path) -> str:
    """Return the part of a path below ``directory``. This runs for every file, and pathlib is ten times slower."""
    return path.removeprefix(str(directory)).lstrip("/")


@cache
def _patterns(lines: tuple[str, ...]) -> Ignore:
    return Ignore(lines)


def reload_rules(sources: Iterable[Path]) -> list[Rule]:
    """Return watch rules that reload the project. For a directory, the manifest files in it are watched."""
    return [_reload_rule(path) for path in sorted({source.resolve() for source in sources})]


def _reload_rule(path: Path) -> Rule:
    if path.name == ALL_FILES:
        return Rule("", RELOAD, path.parent)
    if path.name == FILES_WITH_OBJECTS:
        return Rule("", RELOAD, path.parent, ignore=("*/*",), needs_objects=True)
    if not path.exists() and "*" in path.name and "[" not in path.name:  # a quoted pattern
        return Rule("", RELOAD, path.parent, ignore=("*/*",), include=(path.name,))
    manifests = ("*." + "".join(f"[{letter}{letter.upper()}]" for letter in suffix[1:]) for suffix in SUFFIXES)
    return Rule("", RELOAD, path, ignore=("*/*",), include=tuple(manifests) if path.is_dir() else ())


def rules_of(project: Project, warn: Callable[[str], object]) -> list[Rule]:
    """Return the watch rules of all selected services.

    Raises CtlError for an invalid rule, and BuildError for an invalid .dockerignore.
    """
    data = database_directories(project)
    return [rule for name, service in project.services.items() for rule in _service_rules(name, service, data, warn)]


def database_directories(project: Project) -> list[Path]:
    """Return the host directories in which any service keeps a database."""
    return [path for service in (project.services | project.inactive).values() for path in _database_mounts(service)]


def _database_mounts(service: Service) -> Iterator[Path]:
    """Yield the host directories in which a service keeps a database."""
    directories = [*_DATABASE_DIRECTORIES]
    if custom := service.get("environment", {}).get("PGDATA"):
        directories.append(custom)
    if posixpath.basename(service.get("image", "")).partition(":")[0] in ("redis", "valkey"):
        directories.append("/data")
    for mount in service.get("volumes", ()):
        if mount["type"] == "bind" and "source" in mount and is_below(mount["target"], directories):
            yield Path(mount["source"]).resolve()


def has_sync_rules(project: Project, name: str) -> bool:
    """Return whether a service has a ``develop.watch`` rule that syncs files."""
    rules = project.services[name].get("develop", {}).get("watch", ())
    return any(rule.get("action", "").startswith("sync") for rule in rules)


def _service_rules(name: str, service: Service, data: Sequence[Path], warn: Callable[[str], object]) -> Iterator[Rule]:
    """Yield a service's watch rules.

    A Dockerfile change always triggers a rebuild. Without ``develop.watch``, so does any change in the build context,
    except in the service's bind mounts and in the database directories that ``data`` lists. In a bind mount, only the
    files that the build installs from trigger a rebuild.
    """
    context = None
    dockerignore = tuple[str, ...]()
    binds = {
        m["target"]: Path(m["source"]) for m in service.get("volumes", ()) if m["type"] == "bind" and "source" in m
    }
    declared = service.get("develop", {}).get("watch")
    has_dockerfile = "build" in service and "program" not in service["build"]
    if has_dockerfile and Path(service["build"]["context"]).is_absolute():  # not a URL
        build = service["build"]
        context = Path(build["context"]).resolve()
        dockerfile = find_dockerfile(context, str(context / build.get("dockerfile", "Dockerfile")))
        dockerignore = tuple(read_ignore(context, str(dockerfile)).patterns)
        for path in (dockerfile, dockerfile.with_name(dockerfile.name + DOCKERIGNORE), context / DOCKERIGNORE):
            yield Rule(name, "rebuild", path.resolve())
        if declared is None:
            mounted = tuple(path for path in map(Path.resolve, binds.values()) if path.is_relative_to(context))
            for path in sorted(installed_files(service, context)) if mounted else ():
                if any(map(path.is_relative_to, mounted)):
                    yield Rule(name, "rebuild", path, is_installed=True)
            mounted += tuple(path for path in data if context in path.parents)
            yield Rule(name, "rebuild", context, context=context, dockerignore=dockerignore, mounted=mounted)
            for source in map(Path, build.get("additional_contexts", {}).values()):
                if source.is_absolute() and source.is_dir():
                    yield Rule(name, "rebuild", source.resolve(), ignore=tuple(read_ignore(source, None).patterns))
    for index, item in enumerate(declared or ()):
        where = f"services.{name}.develop.watch[{index}]"
        _validate(where, item, service)
        path = Path(item["path"]).resolve()
        if not path.exists():
            warn(f"{where}: {path} does not exist yet")
        target = ""
        mounted = ()
        if item["action"].startswith("sync"):
            target, mounted = _without_binds(path, _absolute_target(where, item["target"], service), binds)
            if not target:
                warn(f"{where}: files are not copied to {item['target']}, because it is mounted from the host")
        # A rule that names an ignored path overrides .dockerignore.
        is_in_context = (
            context is not None
            and path.is_relative_to(context)
            and (path == context or not _patterns(dockerignore).prunes(path.relative_to(context).as_posix()))
        )
        yield Rule(
            name,
            item["action"],
            path,
            target,
            tuple(item.get("ignore", ())),
            tuple(item.get("include", ())),
            context if is_in_context else None,
            dockerignore if is_in_context else (),
            mounted,
            item.get("initial_sync", False),
            hook=item.get("exec"),
        )


def _validate(where: str, item: WatchRule, service: Service) -> None:
    action = item.get("action", "")
    if "path" not in item:
        fail(f"{where} needs a path: the file or directory to watch")
    if action not in ACTIONS:
        fail(f"{where}: the action must be one of {', '.join(ACTIONS)}")
    if action.startswith("sync") and not item.get("target"):
        fail(f"{where}: {action} needs a target: the path in the container")
    if action == "sync+exec" and not item.get("exec", {}).get("command"):
        fail(f"{where}: sync+exec needs exec.command")
    if action == "rebuild" and "build" not in service:
        fail(f"{where}: rebuild needs a service with a build section")
    if any(character in item["path"] for character in "*?") and not Path(item["path"]).exists():
        fail(f"{where}: the path cannot be a pattern: specify a directory, and the pattern under include")
    for patterns in (item.get("ignore", ()), item.get("include", ())):
        try:
            _patterns(tuple(patterns))
        except IgnoreError as err:
            fail(f"{where}: {str(err).partition(': ')[2]}")


def _absolute_target(where: str, target: str, service: Service) -> str:
    if not target.startswith("/") and "working_dir" not in service:
        fail(f"{where}: the target {target} must be an absolute path, unless the service has a working_dir")
    return posixpath.join(service.get("working_dir", "/"), target)


def _without_binds(path: Path, target: str, binds: dict[str, Path]) -> tuple[str, tuple[Path, ...]]:
    """Exclude bind mounts from a sync rule, because syncing into them would modify files on the host.

    Return the target (empty if it is inside a bind mount) and the host paths to skip.
    """
    if is_below(target, [*binds]):
        return "", ()
    return target, tuple(path / Path(mount).relative_to(target) for mount in binds if is_below(mount, [target]))


def is_below(path: str, directories: Sequence[str]) -> bool:
    """Return whether ``path`` is equal to or inside any of ``directories``."""
    return any(Path(posixpath.normpath(path)).is_relative_to(directory) for directory in directories)
