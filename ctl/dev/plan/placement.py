"""Chooses whether a Compose project runs as Kubernetes pods or on the Compose engine.

A new project runs on the engine, which behaves as Docker does. Pods and the engine use different volumes, so a project
is never moved automatically. The first applicable rule wins:

1. Follow ``--run-on``. This fails if ``ctl dev`` still has containers in the other place.
2. Use the place where more of the project already exists, as ranked by ``Presence``.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose.fidelity import differences_on_pods
from knarr.ctl.projects.compose.project import Project

PODS = "pods"
ENGINE = "engine"
PLACES = {PODS: "on pods", ENGINE: "on the Compose engine"}


class Presence(IntEnum):
    """How much of a project already exists on pods or on the Compose engine, in increasing order."""

    NOTHING = 0
    COMPOSE_STOPPED = 1
    """Stopped containers that ``compose up`` has created from the project's directory."""
    DATA = 2
    COMPOSE_RUNNING = 3
    DEPLOYED = 4


class Placement(NamedTuple):
    """The decision to run a project on pods or on the Compose engine.

    ``reason`` is printed after the word "because". ``differences`` lists how the project would behave differently on
    pods.
    """

    runs_on: str
    reason: str = ""
    differences: Sequence[str] = ()
    warning: str = ""

    def __str__(self) -> str:
        return f"Running {PLACES[self.runs_on]}, because {self.reason}."


def choose_placement(
    project: Project,
    requested: str = "",
    existing: Mapping[str, Presence] | None = None,
    down: str = "ctl dev --down",
) -> Placement:
    """Choose whether to run a project on pods or on the Compose engine. Raises CtlError.

    ``existing`` says how much of the project already exists in each place. ``down`` is the stop command to suggest in
    errors.
    """
    presence = dict.fromkeys(PLACES, Presence.NOTHING) | dict(existing or {})
    differences = differences_on_pods(project)
    placement = _apply_rules(requested, presence, differences)
    place = placement.runs_on
    other = ENGINE if place == PODS else PODS
    if not presence[other] or presence[place] == Presence.DEPLOYED:
        return placement
    if presence[other] == Presence.DEPLOYED:
        fail(
            f"the project is deployed {PLACES[other]}, and its data cannot be moved. "
            f"Export what you need, run '{down}', which keeps its volumes, and try again"
        )
    warning = f"the project's data {PLACES[other]} is kept, but is not used {PLACES[place]}"
    return placement._replace(warning=warning)


def _apply_rules(requested: str, presence: Mapping[str, Presence], differences: Sequence[str]) -> Placement:
    """Choose pods or the engine based on ``--run-on``, and then on existing data. Raises CtlError."""
    if requested:
        return Placement(requested, f"of --run-on {requested}", differences)
    if presence[PODS] != presence[ENGINE]:
        place = PODS if presence[PODS] > presence[ENGINE] else ENGINE
        reason = "the project's volumes are there" if presence[place] == Presence.DATA else "the project exists there"
        return Placement(place, reason, differences)
    if presence[PODS]:
        fail(
            "the project has data both on pods and on the Compose engine: choose with --run-on pods or --run-on engine"
        )
    return Placement(ENGINE, "that is the default for a Compose project", differences)
