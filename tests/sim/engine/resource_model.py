"""What Docker does with the name of one volume or network when requests arrive one at a time.

Whether a resource is in use is not modeled here. ``host.py`` and ``audit.py`` notice if one is removed while it is.
"""

from sim.engine.history import History, Request
from sim.engine.search import Step, find_unexplained, require

ABSENT = "absent"
PRUNABLE = "prunable"
KEPT = "kept"
"""The state of a resource with the label that all prunes exclude."""


def move(transitions: dict[str, str]) -> Step:
    return lambda state, deadline: [transitions[state]] if state in transitions else []


class ResourceModel:
    """Translates the requests for one name into steps. ``kind`` is "volume" or "network"."""

    def __init__(self, kind: str, name: str, history: History) -> None:
        self._kind = kind
        self._name = name
        self.requests = history.requests_for(name, *(f"{kind} {verb}" for verb in ("create", "rm", "prune", "ls")))
        for container in history.containers.values():
            if container.volume == name:
                self.requests += history.requests_for(container.key, "create")

    def find_unexplained(self) -> Request | None:
        return find_unexplained(ABSENT, [(request, self._steps(request)) for request in self.requests])

    def _steps(self, request: Request) -> list[Step]:
        if request.has_result and not request.has_succeeded:
            justified = {404: [ABSENT], 403: [PRUNABLE, KEPT], 409: [PRUNABLE, KEPT]}.get(request.status, [])
            return [] if request.is_doubtful or request.verb == "create" else [require(justified.__contains__)]
        new = KEPT if request.options.get("keep") else PRUNABLE
        match request.verb.split():
            case ["network", "create"]:
                return [move({ABSENT: new})]
            case ["create"] | ["volume", "create"]:
                return [move({ABSENT: new, PRUNABLE: PRUNABLE, KEPT: KEPT})]
            case [_, "rm"]:
                return [move({PRUNABLE: ABSENT, KEPT: ABSENT})]
            case [_, "prune"]:
                field = f"{self._kind.title()}sDeleted"
                is_skipped = request.has_result and self._name not in (request.document[field] or ())
                return [] if is_skipped else [move({PRUNABLE: ABSENT})]
        if not request.has_result:
            return []
        listed = request.document["Volumes"] if self._kind == "volume" else request.document
        states = {entry["Name"]: KEPT if entry["Labels"] else PRUNABLE for entry in listed}
        return [require(lambda state: state == states.get(self._name, ABSENT))]
