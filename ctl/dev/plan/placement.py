"""Chooses whether a Compose project runs on pods or on the Compose engine. Needs no cluster.

The two keep their data in different volumes, so a project never moves by itself. The first rule that applies wins:

1. ``--run-on``, unless ``ctl dev`` still has containers in the other place;
2. the place where more of the project exists, in the order of ``Presence``;
3. pods if the conversion is faithful, and else the engine.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.fidelity import differences_on_pods
from knarr.ctl.projects.compose.project import Project

PODS, ENGINE = "pods", "engine"
PLACES = {PODS: "on pods", ENGINE: "on the Compose engine"}


class Presence(IntEnum):
    """What exists of a project in one place."""

    NOTHING = 0
    COMPOSE_STOPPED = 1
    """Stopped containers that ``compose up`` has created from the project's directory."""
    DATA = 2
    COMPOSE_RUNNING = 3
    DEPLOYED = 4


class Placement(NamedTuple):
    """``reason`` continues "because". ``differences`` are those that pods would make."""

    runs_on: str
    reason: str = ""
    differences: Sequence[str] = ()
    warning: str = ""

    def __str__(self) -> str:
        return f"Running {PLACES[self.runs_on]}, because {self.reason}."


def choose_placement(
    project: Project, requested: str = "", existing: Mapping[str, Presence] | None = None, down: str = "ctl dev --down"
) -> Placement:
    """Where to run a project. ``existing`` is by place, and ``down`` the command that stops it. Raises CtlError."""
    presence = dict.fromkeys(PLACES, Presence.NOTHING) | dict(existing or {})
    differences = differences_on_pods(project)
    if requested:
        place, reason = requested, f"of --run-on {requested}"
    elif presence[PODS] != presence[ENGINE]:
        place = max(presence, key=presence.__getitem__)
        reason = "the project's volumes are there" if presence[place] == Presence.DATA else "the project exists there"
    elif presence[PODS]:
        fail(
            "the project has data both on pods and on the Compose engine: choose with --run-on pods or --run-on engine"
        )
    elif differences:
        more = f" (and {len(differences) - 1} more)" if differences[1:] else ""
        place, reason = ENGINE, f"pods would change the application: {differences[0].rstrip('.')}{more}"
    else:
        place, reason = PODS, "the project behaves there as it does with Compose"
    other = ENGINE if place == PODS else PODS
    if presence[other] == Presence.DEPLOYED > presence[place]:
        fail(
            f"the project is deployed {PLACES[other]}, and its data cannot be moved. Export what you need, run "
            f"'{down}', which keeps its volumes, and try again"
        )
    warning = f"the project's data {PLACES[other]} is kept, but is not used {PLACES[place]}"
    is_switch = presence[other] and presence[place] != Presence.DEPLOYED
    return Placement(place, reason, differences, warning if is_switch else "")
