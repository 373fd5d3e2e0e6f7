"""What Docker does with one container when requests arrive one at a time.

The model is tied to what really happened: a container can start or exit in it only once its process has done so.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from sim.engine.history import Container, History, Request
from sim.engine.search import Step, find_unexplained, require

VERBS = (
    *("create", "start", "stop", "restart", "kill", "signal", "pause", "unpause", "rename", "update", "rm", "prune"),
    *("connect", "disconnect", "inspect", "wait", "exec"),
)
IMPOSSIBLE = [require(lambda state: False)]


class State(NamedTuple):
    name: str
    policy: str
    networks: frozenset[str]
    shares: int = 0
    status: str = "absent"
    runs: int = 0
    is_stopped: bool = False
    """Whether a stop or a failed start has suspended the restart policy."""
    is_doomed: bool = False
    """Whether a removal has failed halfway, so that the engine may complete it at any time."""

    @property
    def exists(self) -> bool:
        return self.status not in ("absent", "removed")

    @property
    def is_running(self) -> bool:
        return self.status in ("running", "paused")

    @property
    def is_active(self) -> bool:
        return self.is_running or self.status == "restarting"


def change(*statuses: str, **fields: Any) -> Step:
    """Return a step that sets fields of a container that has one of ``statuses``. By default, it only has to exist."""

    def step(state: State, deadline: float) -> Iterator[State]:
        if state.status in statuses if statuses else state.exists:
            yield state._replace(**fields)

    return step


def either(*steps: Step) -> Step:
    return lambda state, deadline: [after for step in steps for after in step(state, deadline)]


NOTHING = require(lambda state: True)
EXISTS = change()
MISSING = require(lambda state: not state.exists)
INACTIVE = change("created", "exited")
NOT_RUNNING = require(lambda state: not state.is_running)
CALL_OFF_RESTART = change("restarting", status="exited", is_stopped=True)
SUSPEND_POLICY = either(change("running", "paused", is_stopped=True), CALL_OFF_RESTART)
THAW = either(NOTHING, change("paused", status="running"))
STOP = [SUSPEND_POLICY, THAW, THAW, NOT_RUNNING]  # both SIGTERM and SIGKILL unpause the container
STOP_IF_ACTIVE = [either(INACTIVE, SUSPEND_POLICY), *STOP[1:]]
LEAVE_STOPPED = either(change("created", "exited", is_stopped=True), CALL_OFF_RESTART)
REMOVE = change("created", "exited", status="removed")
TRY_REMOVE = either(REMOVE, change("created", "exited", is_doomed=True))


class ContainerModel:
    """Translates the requests for one container, together with their responses, into steps."""

    def __init__(self, container: Container, history: History) -> None:
        self._container = container
        self.requests = history.requests_for(container.key, *VERBS)

    def find_unexplained(self) -> Request | None:
        container = self._container
        initial = State(container.name, container.policy, frozenset([container.network]))
        plans = [(request, self._steps(request)) for request in self.requests]
        return find_unexplained(initial, plans, self._spontaneous)

    def _steps(self, request: Request) -> list[Step]:
        if request.verb in ("inspect", "wait", "exec") and (request.is_doubtful or not request.has_result):
            return []
        if not request.has_result:
            return self._attempt(request)
        return self._success(request) if request.has_succeeded else self._refusal(request)

    def _success(self, request: Request) -> list[Step]:
        options = request.options
        match request.verb:
            case "create":
                return [change("absent", status="created")]
            case "start":
                return [self._start]
            case "stop" | "kill":
                return STOP
            case "restart":
                return [*STOP_IF_ACTIVE, either(self._start, change("running"))]
            case "signal":
                return [require(lambda state: state.is_active)]
            case "pause":
                return [change("running", status="paused")]
            case "unpause":
                return [change("paused", status="running")]
            case "exec":
                return [change("running")]
            case "rename":
                return [change(name=options["name"])]
            case "update" if "policy" in options:
                unaffected = ["running", "paused"] if options["policy"] == "no" else ["running", "paused", "restarting"]
                stopped = LEAVE_STOPPED if options["policy"] == "no" else change("created", "exited", is_stopped=True)
                return [either(change(*unaffected), stopped), change(policy=options["policy"])]
            case "update":
                return [change(shares=options["shares"])]
            case "connect":
                return [EXISTS, lambda state, _: [state._replace(networks=state.networks | {options["network"]})]]
            case "disconnect":
                return [EXISTS, lambda state, _: [state._replace(networks=state.networks - {options["network"]})]]
            case "rm":
                return [*STOP_IF_ACTIVE, REMOVE] if options["force"] else [REMOVE]
            case "prune":
                if self._container.id not in (request.document["ContainersDeleted"] or ()):
                    return []
                return IMPOSSIBLE if "keep" in self._container.features else [REMOVE]
            case "wait":
                return [MISSING if options["condition"] == "removed" else NOT_RUNNING]
            case _:
                return [require(lambda state: self._is_shown(state, request))]

    def _attempt(self, request: Request) -> list[Step]:
        """Return the steps that a request without a result may have taken."""
        match request.verb:
            case "create":
                return [change("absent", status="created"), TRY_REMOVE]
            case "start":
                return [self._try_start]
            case "restart":
                return [*STOP_IF_ACTIVE, self._try_start]
            case "rm":
                return [*STOP_IF_ACTIVE, TRY_REMOVE] if request.options["force"] else [TRY_REMOVE]
            case "prune":
                return [] if "keep" in self._container.features else [TRY_REMOVE]
            case _:
                return self._success(request)

    def _refusal(self, request: Request) -> list[Step]:
        """Return the steps that justify an error. An error that is not listed here fails the run."""
        error = request.error
        features = self._container.features
        first = STOP_IF_ACTIVE if request.verb == "restart" else []
        rivals = [other for other in self.requests if other.overlaps(request)]
        if error.startswith("No such container"):
            is_forced = any(other.options.get("force") for other in rivals)  # nothing else may interrupt a restart
            return [either(MISSING, step) for step in first if is_forced] + [MISSING]
        match request.verb, request.status:
            case "create" | "rename", 400 | 409 if "already in use" in error or "same name" in error:
                return []
            case "start", 304:
                return [change("running")]
            case "start" | "restart", 409:
                return [*first, require(lambda state: state.status == "paused" or state.is_doomed)]
            case "start" | "restart", _ if self._prevents_start(error):
                return [*first, LEAVE_STOPPED]
            case ("stop", 304) | ("kill" | "signal", 409):
                return [INACTIVE]
            case "pause" | "exec", 409:
                return [change("created", "paused", "restarting", "exited")]
            case "unpause", 409 | 500:
                return [change("created", "running", "restarting", "exited")]
            case "update", 409 if "AutoRemove" in error and "rm" in features:
                return [EXISTS]
            case "rm", 409 if "in progress" in error:
                return [] if any(other.verb in ("rm", "prune") for other in rivals) else IMPOSSIBLE
            case "rm", 409 if not request.options["force"]:
                is_restarted = any(other.verb == "restart" for other in rivals)
                return [require(lambda state: state.is_active or is_restarted)]
            case "connect", 403:
                return [require(lambda state: request.options["network"] in state.networks)]
            case "disconnect", 500 if "is not connected" in error:
                return [require(lambda state: request.options["network"] not in state.networks)]
            case "connect" | "disconnect", _ if self._prevents_start(error):
                return [EXISTS]
        return IMPOSSIBLE

    def _prevents_start(self, error: str) -> bool:
        features = self._container.features
        return (
            (error.startswith("network ") and error.endswith(" not found"))
            or ("port" in features and "port is already allocated" in error)
            or ("broken" in features and "executable file not found" in error)
        )

    def _start(self, state: State, deadline: float) -> Iterator[State]:
        later_runs = self._container.runs[state.runs :]
        if state.exists and not state.is_running and later_runs and later_runs[0].started_at <= deadline:
            yield state._replace(status="running", runs=state.runs + 1, is_stopped=False)

    def _try_start(self, state: State, deadline: float) -> Iterator[State]:
        yield from LEAVE_STOPPED(state, deadline)
        for started in self._start(state, deadline):
            yield started
            yield started._replace(is_stopped=True)  # the engine took the start for a failure
        if state.policy != "no":  # the next engine may apply the policy again
            yield from change("created", "exited", status="restarting", is_stopped=False)(state, deadline)

    def _spontaneous(self, state: State, deadline: float) -> Iterator[State]:
        """Yield the results of an exit, of an automatic restart and of an automatic removal."""
        if state.is_running:
            if self._container.runs[state.runs - 1].exited_at <= deadline:
                yield state._replace(status="restarting" if self._should_restart(state) else "exited")
        elif state.status == "restarting":
            yield from self._start(state, deadline)
            if not self._should_restart(state):  # an update has changed the policy
                yield state._replace(status="exited")
        elif state.exists and (
            state.is_doomed or ("rm" in self._container.features and (state.runs or state.is_stopped))
        ):
            yield state._replace(status="removed")
            yield state._replace(is_doomed=True)

    def _should_restart(self, state: State) -> bool:
        if state.is_stopped or state.policy == "no":
            return False
        return state.policy != "on-failure" or self._exit_code(state) != 0

    def _exit_code(self, state: State) -> int | None:
        return self._container.runs[state.runs - 1].process.exit_code if state.runs else None

    def _is_shown(self, state: State, inspection: Request) -> bool:
        """Return whether a response to ``docker inspect`` describes ``state``."""
        document = inspection.document
        shown = document["State"]
        if shown["Status"] == "removing":
            return not state.is_running
        # A container whose automatic starts have all failed may be shown in either way.
        has_never_run = not state.runs and state.status == "exited" and shown["Status"] == "created"
        if not (shown["Status"] == state.status or has_never_run) or document["Name"] != f"/{state.name}":
            return False
        if state.is_running and shown["Pid"] not in (0, self._container.runs[state.runs - 1].process.pid):
            return False
        if "runs" not in inspection.options:
            return True
        # The audit inspects a container at rest, when everything must be up to date.
        return (
            state.runs == inspection.options["runs"]
            and state.policy == document["HostConfig"]["RestartPolicy"]["Name"]
            and state.shares == document["HostConfig"]["CpuShares"]
            and state.networks == document["NetworkSettings"]["Networks"].keys()
        )
