"""Chooses the files that define the application: by the flags, in the usual places, or else by a search."""

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from knarr.ctl.client.objects.charts import is_chart
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.discovery.candidates import (
    Format,
    clear_choice,
    find_candidates,
    format_commands,
    require_choice,
)
from knarr.ctl.dev.project.discovery.files import is_compose_file, is_skaffold_file
from knarr.ctl.dev.project.questions import Flag
from knarr.ctl.dev.project.skaffold.config import NAMES as SKAFFOLD_NAMES
from knarr.ctl.dev.project.sources import MANIFEST_DIRECTORIES, find_charts, find_manifests
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.compose.loader import NAMES, first_file
from knarr.ctl.projects.progress import warn

ALTERNATIVES_SHOWN = 5
TILT_NOTE = (
    "The Tiltfile is not read, so its tasks and port forwards are missing. 'tilt up' works on this cluster, if the "
    "Tiltfile allows its context: allow_k8s_contexts('knarr')"
)


@dataclass(frozen=True)
class Selection:
    """The flags that select the application, and where else it may be found."""

    files: Sequence[str] = ()
    images: Sequence[str] = ()
    profiles: Sequence[str] = ()
    services: Sequence[str] = ()
    values: Sequence[str] = ()
    settings: Sequence[str] = ()
    release: str = ""
    modules: Sequence[str] = ()
    may_search: bool = True
    may_use_skaffold: bool = True
    may_copy_examples: bool = True
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    chart_values: Mapping[str, str] = field(default_factory=dict, repr=False)
    """These two are the user's answers for Compose and for Helm. They may be secrets, and are never printed."""

    @property
    def needs_chart(self) -> bool:
        """Whether one of the flags is for Helm."""
        return bool(self.values or self.settings or self.release)

    def with_flags(self, flags: Iterable[Flag]) -> "Selection":
        """The selection with more flags. It ignores those that it already has, and those that select nothing."""
        fields = {"-f": "files", "-k": "files", "--image": "images", "--profile": "profiles", "--set": "settings"}
        values: dict[str, Any] = {name: [*getattr(self, name)] for name in fields.values()}
        for flag, value in flags:
            if flag in fields and value not in values[fields[flag]]:
                values[fields[flag]].append(Kustomization(value) if flag == "-k" else value)
        return replace(self, **values)

    def arguments(self) -> list[str]:
        """The arguments of ``ctl dev`` that make this selection."""
        options = [("-k" if isinstance(name, Kustomization) else "-f", name) for name in self.files]
        flags = {"--image": self.images, "--profile": self.profiles, "--module": self.modules}
        flags |= {"--values": self.values, "--set": self.settings, "--release": [*filter(None, [self.release])]}
        options += [(flag, value) for flag, values in flags.items() for value in values]
        return [*self.services, *(word for option in options for word in option)]


@dataclass(frozen=True)
class Choice:
    """With neither manifests nor a Skaffold file, it is a Compose project. ``reason`` continues "because"."""

    reason: str
    compose_files: Sequence[str] = ()
    manifests: Sequence[str] = ()
    skaffold_file: str = ""
    note: str = ""
    """What the user should know about a choice that is not obvious."""
    is_searched: bool = False

    @property
    def files(self) -> list[str]:
        """All of them; empty for Compose's default files."""
        return [*filter(None, (self.skaffold_file, *self.compose_files, *self.manifests))]

    @property
    def is_compose(self) -> bool:
        """Whether a Compose project is itself the application."""
        return not self.manifests and not self.skaffold_file

    def pin(self, selection: Selection) -> Selection:
        """The selection for later loads. A file that is missing for a moment must not select another application."""
        return replace(selection, files=self.files if self.is_searched else selection.files, may_search=False)


def choose_files(selection: Selection, directory: Path, sources: set[Path]) -> Choice:
    """``sources`` receives the places where files would change the choice. Raises CtlError."""
    if selection.files:
        choice = _classify(selection.files, "the command line selects it")
    else:
        sources.update(directory / name for name in (*NAMES, *SKAFFOLD_NAMES))
        choice = _find_in_usual_places(selection, directory, sources) or _search(selection, directory)
    if selection.needs_chart and not choice.skaffold_file:
        choice = replace(choice, manifests=choice.manifests or find_charts(directory))
        if not any(is_chart(Path(name)) for name in choice.manifests):
            fail("--values, --set and --release need a Helm chart: specify its directory with -f")
    if selection.modules and not choice.skaffold_file:
        fail("--module needs a Skaffold configuration: specify it with -f")
    return choice


def has_default_compose_file(directory: Path) -> bool:
    """Whether Compose needs no ``-f`` in a directory. Raises CtlError."""
    return bool(os.environ.get("COMPOSE_FILE") or first_file(directory, NAMES, warn))


def tilt_notes(directory: Path) -> list[str]:
    """What to tell the user of a Tiltfile, if there is one."""
    return [TILT_NOTE] if (directory / "Tiltfile").is_file() else []


def _classify(files: Sequence[str], reason: str) -> Choice:
    if skaffold := [name for name in files if is_skaffold_file(Path(name))]:
        if len(files) > 1:
            fail(f"{skaffold[0]} cannot be combined with other files: list them in it, under manifests or requires")
        return Choice(reason, skaffold_file=skaffold[0])
    if any(Path(name).name == "Tiltfile" for name in files):
        fail(TILT_NOTE)
    compose_files = [name for name in files if is_compose_file(Path(name))]
    return Choice(reason, compose_files, [name for name in files if name not in compose_files])


def _find_in_usual_places(selection: Selection, directory: Path, sources: set[Path]) -> Choice | None:
    skaffold = first_file(directory, SKAFFOLD_NAMES, warn) if selection.may_use_skaffold else None
    if selection.needs_chart and (charts := find_charts(directory)):
        return Choice("the flags are for a Helm chart", manifests=charts)
    if has_default_compose_file(directory) and not selection.modules and not selection.needs_chart:
        note = f"The Compose file takes precedence. For Skaffold's, run: ctl dev -f {skaffold.name}" if skaffold else ""
        return Choice("Compose selects it by default", note=note)
    if skaffold:
        return Choice("Skaffold selects it by default", skaffold_file=str(skaffold))
    if not selection.needs_chart and (manifests := find_manifests(directory, sources)):
        return Choice("it is in one of the usual places", manifests=manifests)
    return None


def _search(selection: Selection, directory: Path) -> Choice:
    candidates = [item for item in find_candidates(directory) if _suits(item.format, selection)]
    commands = [item.command for item in candidates]
    if selection.may_search and (best := clear_choice(candidates)):
        reason = "its name and place suit development best" if commands[1:] else "nothing else was found"
        others = f" The alternatives are:{format_commands(commands[1:], ALTERNATIVES_SHOWN)}" if commands[1:] else ""
        note = f"Running as '{best.command}', because {reason}.{others}"
        return replace(_classify(best.files, reason), note=note, is_searched=True)
    if candidates:
        options = [item.option for item in candidates]
        require_choice("which application should run? Choose one:", options, "Which application should run?")
    if selection.needs_chart:
        return Choice("")
    remedy = "change to the application's directory, or specify its manifests or its Helm chart with -f or -k"
    if find_dockerfile(directory, None).is_file():
        remedy = (
            "specify manifests or a Helm chart with -f or -k. To run only its Dockerfile, create a compose.yaml with "
            'your port:\n  services: {app: {build: ., ports: ["8080:8080"]}}'
        )
    fail(f"{directory} has no compose.yaml, and no manifests in it or in {', '.join(MANIFEST_DIRECTORIES)}: {remedy}")


def _suits(kind: Format, selection: Selection) -> bool:
    if selection.needs_chart:
        return kind is Format.CHART
    return selection.may_use_skaffold if kind is Format.SKAFFOLD else not (kind is Format.COMPOSE and selection.images)
