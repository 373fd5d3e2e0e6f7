"""Explains the state of a Docker or Compose container, using data from the Engine API.

An error in the log is reported as a cause only if the containers' settings, networks or ports confirm it. This module
is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Sequence
from difflib import get_close_matches

from knarr.control.insight import addresses, logs
from knarr.control.insight.checklist import Checklist, Issue, attach_log, describe_checks
from knarr.control.insight.container_failures import EXIT_CODES, SIGNALS
from knarr.control.insight.dependencies import LOOPBACK
from knarr.control.insight.docker_subject import Container, DockerSubject
from knarr.control.insight.formatting import Finding, Step, amount, because, count, join_names, sentence
from knarr.control.insight.health.containers import OUT_OF_MEMORY, START_ERROR
from knarr.control.insight.health.pods import REACTION_S
from knarr.control.insight.health.states import CRASH_LOOP, NOT_READY, State
from knarr.control.insight.interceptions import is_placeholder, why_container_intercepted, why_container_placeholder
from knarr.control.insight.log_errors import describe_error, find_error, mentions_errors
from knarr.control.insight.shared import causes, databases, files, programs
from knarr.protos.knarr import insight_pb2 as pb


def why(container: Container, others: Sequence[Container]) -> pb.WhyResponse:
    """Explain the state of a Docker container. ``others`` are the engine's other containers."""
    if program := container.details.get("Knarr", {}).get("ServedBy"):
        return why_container_intercepted(container.name, program)
    if container.is_running and is_placeholder(container.image):
        return why_container_placeholder(container.name)
    checks = Checklist(checked=["state", "log"])
    cause = _check_state(checks, container, others)
    show_logs = container.step("logs", "show its logs")
    if container.is_running:
        _check_running(checks, container)
        if mentions_errors(container.log) and not (checks.issues or checks.warnings):
            checks.warnings.append(Issue("the log mentions errors", [show_logs]))

    if checks.issues:
        text = checks.issues[0].text
    else:
        text = _healthy(container)
        if checks.warnings:
            text += f", but {checks.warnings[0].text}"
    reasons = [f"It also {issue.text}" for issue in checks.issues[1:]]
    reasons += [f"Note that {warning.text}" for warning in checks.other_warnings()]
    if project := container.label("project"):
        reasons.append(f"It runs the service {container.label('service')} of the Compose project {project}")
    purposes = dict(checks.steps() or [show_logs])  # each command once
    if not container.long_log:
        purposes.pop(show_logs[0], None)
        if checks.issues and not purposes:
            purposes = dict([container.step("inspect", "check its command and its other settings")])

    response = pb.WhyResponse(
        object=pb.ObjectRef(kind="Container", name=container.name),
        summary=sentence(f"Container {container.name} {text}"),
        reasons=[because(sentence(reason)) for reason in reasons] + checks.reasons,
        next=[pb.Step(command=command, purpose=purpose) for command, purpose in purposes.items()],
        is_problem=bool(checks.issues),
        brief=cause or text,
        observations=[warning.text for warning in checks.warnings],
    )
    if checks.issues or checks.warnings:
        attach_log(response, container.long_log)
    checks.record(response)
    response.reasons.extend(describe_checks(response))
    return response


def _check_state(checks: Checklist, container: Container, others: Sequence[Container]) -> str:
    """Report a container's failure, and return its most likely cause, if any. Other findings become warnings."""
    subject = DockerSubject(container, others)
    found = [Issue(*finding) for finding in databases.find(subject, logs.clean(container.log))]
    found += [*_dependencies(container, others), *_connections(container, others)]
    found += [Issue(*finding) for finding in causes.in_log(subject, logs.recent_lines(container.log))]
    doubts = list[Issue]()
    if not found:  # the settings alone prove nothing, so they matter only if the log points to no cause
        doubts += [Issue(*finding) for finding in causes.in_settings(subject)]
    if "devcontainer.metadata" in (container.details["Config"].get("Labels") or {}):
        doubts += [Issue(*finding) for finding in files.unwritable_workspace(subject)]
    text, steps = _failure(container)
    cause = ""
    if text and found:
        first = found.pop(0)
        cause = first.text.removeprefix("it ")
        checks.issues.append(Issue(f"{text}, and {first.text}", [*first.steps, *steps]))
    elif text:
        reason = container.judge().reason
        log = [] if reason in (START_ERROR, NOT_READY) else container.long_log
        checks.issues.append(Issue(f"{text}. {describe_error(log)}".removesuffix(". "), steps))
        if reason != OUT_OF_MEMORY:
            cause = find_error(log).text
    checks.warnings += [item for item in (*found, *doubts) if item.text not in text]
    if text and container.state["Error"] not in text:
        checks.reasons.append(because(sentence(f"The engine reports: {container.state['Error']}")))
    checks.checked.append("settings")
    if container.facts is None and subject.mounts():
        checks.skip("mounts", "the engine does not report their content")
    files.check_mounts(checks, subject)
    return cause


def _is_starting(container: Container) -> bool:
    """Whether a container is in its first run, and still has time to pass its health check or to open a port."""
    if not container.is_running or container.details["RestartCount"]:
        return False
    is_silent = bool(container.published) and container.sockets == [] and container.uptime_s < REACTION_S
    return is_silent or container.judge().state is State.STARTING


def _healthy(container: Container) -> str:
    state = container.state
    if _is_starting(container) and not state.get("Health"):
        return "is starting: its program listens on no port yet"
    if container.is_running:
        return "is running" + {"healthy": " and healthy", "starting": ", and its health check has not passed yet"}.get(
            container.health, ""
        )
    if state["Status"] == "exited" and (state["ExitCode"] or container.was_stopped):
        return f"was stopped or killed (exit code {state['ExitCode']})"
    if state["Status"] == "exited":
        return "has exited with code 0: a container stops when its main process does"
    return "was created, and has not been started" if state["Status"] == "created" else f"is {state['Status']}"


def _failure(container: Container) -> tuple[str, list[Step]]:
    """Return a description of a container's failure, and suggested commands.

    The description is empty if there is no failure.
    """
    health = container.judge()
    if not health.is_problem:
        return "", []
    state = container.state
    code = state["ExitCode"]
    restarts = container.details["RestartCount"]
    steps = [container.step("logs", "show its logs")]
    if health.reason == START_ERROR:
        cause, steps = _start_failure(container)
        return f"cannot start: {cause}", steps
    if health.reason == OUT_OF_MEMORY:
        limit = container.details["HostConfig"].get("Memory")
        if not limit:
            return "was killed, because the host ran out of memory", steps
        text = f"was killed, because it exceeded its memory limit of {amount('memory', limit)}"
        fixes = [container.edit("raise its memory limit")]
        if container.facts is not None and container.facts.lacks_cgroups:
            text += ", which knarr enforces itself on a node without cgroups"
        return text, [*fixes, *steps]
    meaning = ""
    if code - 128 in SIGNALS:
        meaning = f" ({SIGNALS[code - 128]})"
    elif code in EXIT_CODES:
        meaning = f", {EXIT_CODES[code]}"
    if health.reason == CRASH_LOOP and not container.is_running:
        if not code:
            steps.insert(0, container.edit("run a server in the foreground, or remove its restart policy"))
        return f"is crash-looping ({count(restarts, 'restart')}): it exited with code {code}{meaning}", steps
    if health.reason == CRASH_LOOP:
        return f"is crash-looping ({count(restarts, 'restart')})", steps
    if health.reason == NOT_READY:
        detail = "no result was recorded"
        if results := state["Health"].get("Log"):
            output = results[-1].get("Output", "").splitlines()
            detail = find_error(output).text or f"exit code {results[-1].get('ExitCode')}"
        if re.search(r"not found$|no such program", detail):
            steps.insert(0, container.edit("install that program in the image, or change the health check"))
        elif container.sockets is not None and re.search("refused", detail, re.IGNORECASE):
            detail += f" (the program listens on {_describe_ports(container)})"
        return f"is unhealthy: its health check fails: {detail}", steps
    return f"exited with code {code}{meaning}", steps


def _start_failure(container: Container) -> Finding:
    error = container.state["Error"]
    if re.search("already allocated|already in use", error):
        return error, [container.edit("publish another port, or stop the program that has this one")]
    return programs.why_not_started(DockerSubject(container), error) or (error, [container.step("start", "try again")])


def _open_ports(container: Container) -> list[int]:
    return sorted({port for address, port in container.sockets or () if not re.match(r"127\.|::1$", address)})


def _describe_ports(container: Container) -> str:
    return join_names([str(port) for port in _open_ports(container)]) if _open_ports(container) else "no TCP port"


def _port_problem(container: Container, port: int) -> tuple[str, Step] | None:
    """Explain why a container's port refuses outside connections, or return None if no problem is found."""
    if container.sockets is None or port in _open_ports(container):
        return None
    for address in (address for address, number in container.sockets if number == port):
        return f"the program listens only on {address}:{port}", container.edit("make it listen on 0.0.0.0")
    step = container.edit("use the port that it listens on") if _open_ports(container) else None
    return f"the program listens on {_describe_ports(container)}", step or container.step("logs", "show its logs")


def _check_running(checks: Checklist, container: Container) -> None:
    if _is_starting(container):
        checks.pending.append(_healthy(container))
    if container.published and _is_starting(container) and not container.sockets:
        checks.skip("published ports", "it is still starting")
    elif container.published and container.sockets is None:
        checks.skip("published ports", "its sockets are not visible")
    elif container.published:
        checks.checked.append("published ports")
        for port in sorted({port for _, port in container.published}):
            if problem := _port_problem(container, port):
                text = f"refuses connections to its published port {port}: {problem[0]}"
                checks.issues.append(Issue(text, [problem[1]]))
    checks.checked.append("image build")
    if container.is_image_replaced:
        text = f"runs an older build of {container.details['Config']['Image']}: a restart does not change its image"
        checks.issues.append(Issue(text, [container.edit("have built the image")]))


def _dependencies(container: Container, others: Sequence[Container]) -> Iterator[Issue]:
    """Yield an issue for each failed service in a Compose container's ``depends_on``."""
    needed = {item.partition(":")[0] for item in container.label("depends_on").split(",")} - {""}
    for other in others:
        is_needed = other.label("project") == container.label("project") and other.label("service") in needed
        if is_needed and other.label("oneoff") != "True" and (text := _failure(other)[0]):
            step = f"ctl why container/{other.name}", "explain that container"
            yield Issue(f"it depends on {other.label('service')}, which {text}", [step])


def _connections(container: Container, others: Sequence[Container]) -> Iterator[Issue]:
    """Yield an issue for each DNS or connection error in the log whose cause can be identified."""
    network_mode = str(container.details["HostConfig"].get("NetworkMode"))
    if network_mode.startswith(("host", "container:")):  # it has no network of its own to check
        return
    lines = logs.clean(container.log)[::-1]
    lookups = [line for line in lines if addresses.LOOKUP_FAILED.search(line)]
    refusals = [line for line in lines if addresses.CONNECTION_FAILED.search(line) and line not in lookups]
    variables = container.environment
    configured = [address for name in variables for address in addresses.in_variable(name, variables)]
    peers = _peers(container, others)

    # If the errors name no host, the configured ones are checked.
    if lookups:
        named = [address for line in lookups for address in addresses.unresolved_in(line)]
        for host in dict.fromkeys(address.host for address in named or configured):
            if issue := _lookup(container, host, peers, is_named=bool(named)):
                yield issue._replace(text=f"it cannot resolve {host}: {issue.text}")
    if refusals:
        found = [address for line in refusals for address in addresses.sockets_in(line)]
        named = [address for address in found if _is_on_engine(address.host, peers)]
        for host, port in dict.fromkeys(named or configured):
            if not port:
                continue
            if issue := _connection(container, host, port, peers):
                yield issue._replace(text=f"it cannot connect to {host}:{port}: {issue.text}")


def _peers(container: Container, others: Sequence[Container]) -> list[Container]:
    """Return the containers that this container might be trying to reach.

    Containers of other Compose projects are included only if they share a network with this container.
    """
    related = [other for other in others if other.label("project") in ("", container.label("project"))]
    connected = [other for other in others if other.networks.keys() & container.networks.keys()]
    return related + [other for other in connected if other not in related]


def _is_on_engine(host: str, peers: Sequence[Container]) -> bool:
    """Return whether ``host`` is localhost or the name of one of the given containers."""
    return host in LOOPBACK or any(peer.has_name(host) for peer in peers)


def _lookup(container: Container, host: str, peers: Sequence[Container], is_named: bool) -> Issue | None:
    targets = [peer for peer in peers if peer.has_name(host)]
    if not targets:
        if not is_named or "." in host:  # it may well be a host outside the engine
            return None
        names = [peer.label("service") or peer.name for peer in peers]
        similar = get_close_matches(host, names, n=1)
        if not similar:
            return None
        return Issue(f"no container has that name, but one is {similar[0]}", [container.edit("correct it")])
    running = [peer for peer in targets if peer.is_running]
    target = running[0] if running else targets[0]
    if not target.is_running:
        return Issue(f"container {target.name} is not running", [(f"ctl why container/{target.name}", "explain that")])
    shared = container.networks.keys() & target.networks.keys()
    if shared - {"bridge"}:
        return None
    if shared:
        step = "ctl container network create NETWORK", "then run both containers with --network NETWORK"
        return Issue("the default bridge network has no DNS names for containers", [step])
    text = f"container {target.name} is in network {join_names(sorted(target.networks))}, and this one is not"
    return Issue(text, [container.edit("put both in one user-defined network")])


def _connection(container: Container, host: str, port: int, peers: Sequence[Container]) -> Issue | None:
    if host in LOOPBACK:
        if any(number == port for _, number in container.sockets or ()):
            return None
        for peer in peers:
            own = dict(peer.published) | {number: number for number in _open_ports(peer)}
            if port in own:
                name = peer.label("service") or peer.name
                text = f"in a container, localhost is the container itself, and it is {name} that has port {port}"
                return Issue(text, [container.edit(f"replace {host}:{port} with {name}:{own[port]}")])
        return None
    target = next((peer for peer in peers if peer.has_name(host) and peer.is_running), None)
    if target is None:
        return _lookup(container, host, peers, is_named=False)
    if port not in _open_ports(target) and (inner := dict(target.published).get(port, port)) != port:
        text = f"{port} is its port on the host, and other containers must use {inner}"
        return Issue(text, [container.edit(f"replace {host}:{port} with {host}:{inner}")])
    if problem := _port_problem(target, port):
        return Issue(f"in container {target.name}, {problem[0]}", [problem[1]])
    if target.sockets is not None and container.state["Status"] == "exited":
        step = container.edit(f"give {host} a health check, and depend on it with the condition service_healthy")
        return Issue(f"{host} listens on that port now, so it was probably still starting", [step])
    return None
