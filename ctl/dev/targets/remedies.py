"""Recognizes common failures in logs and diagnostics, and suggests fixes. This module is pure (it does no I/O)."""

import re
from collections.abc import Sequence

from knarr.control.api.networking.ingress import CLASS, CONTROLLER, class_of
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass

_ERROR_LINE = re.compile(r"(Error|Exception)( \[\w+\])?: |\b(ERROR|FATAL|error:|panic:)|: (command )?not found$")
_NO_SERVICE = re.compile(r"cannot resolve \S+ namespace \S+ has no Service ([\w-]+)")
_UNRESOLVED = re.compile(
    r'could not translate host name "([\w.-]+)"'
    r"|getaddrinfo (?:ENOTFOUND|EAI_AGAIN) ([\w.-]+)"
    r"|Unknown (?:MySQL )?server host '([\w.-]+)'"
    r"|lookup ([\w.-]+)(?: on \S+)?: no such host"
    r"|UnknownHostException: ([\w.-]+)"
)
_NO_BASE_IMAGE = re.compile(r"(?<!\S)((?!docker\.io/)[\w-]+\.[\w.:-]+)(/\S+): no such local image, and ")
_NO_PACKAGE = re.compile(r"node_modules missing|Cannot find (module|package) '[^./]")
_NO_PROGRAM = re.compile(r"sh: (?:(?:line )?\d+: )?(\S+): (?:command )?not found")
_NO_VARIABLE = re.compile(
    r"\b([A-Z][A-Z0-9_]{2,}) (?:environment variable|env var)"
    r"|[Ee]nvironment variable:? ['\"]?([A-Z][A-Z0-9_]{2,})\b"
    r"|KeyError: '([A-Z][A-Z0-9_]{2,})'"
)


def find_error_line(log: Sequence[str]) -> str:
    """Return the last log line that looks like an error message, or an empty string."""
    errors = [line.strip() for line in log if _ERROR_LINE.search(line)]
    return errors[-1] if errors else ""


def find_cause(explanation: str) -> str:
    """Extract the root cause from a failure explanation, dropping symptoms such as "is crash-looping"."""
    summary = explanation.partition("\n")[0]
    if ", and it " in summary:  # the cause was checked, so it outranks the log
        return summary.partition(", and it ")[2]
    for marker in ("Error in the log: ", "Last log line: "):
        _, is_found, rest = explanation.partition(marker)
        if is_found:
            return rest.partition("\n")[0]
    return re.sub(r"^(Pod|Container) \S+ ((is crash-looping|cannot start): )?", "", summary)


def advise_on_crash(summary: str, log: Sequence[str]) -> str:
    """Return advice for a failing container, or an empty string if the cause is not recognized."""
    text = "\n".join([summary, *log])
    if service := _find_name(_NO_SERVICE, summary):
        return (
            f"Add the service {service} to the project, or replace that name in the application's "
            "settings or code with one that 'ctl get services' lists."
        )
    if host := _find_name(_UNRESOLVED, text):
        return (
            f"The name {host} does not resolve. Replace it in the application's settings or code "
            "with the name of a service of the project, or of a host that can be reached."
        )
    program = _find_name(_NO_PROGRAM, text)
    if _NO_PACKAGE.search(text) or (program and "npm " in text):
        return (
            "A package is missing. Run 'npm install' in the Dockerfile; or on this host, if the "
            "container mounts the source directory."
        )
    if program:
        return f"The image has no program {program}. Install it in the Dockerfile."
    if variable := _find_name(_NO_VARIABLE, text):
        return f"Set the variable {variable} in the container's environment."
    if "exited with code 0" in summary:
        return (
            "Make the container run its server in the foreground. If the image's ENTRYPOINT is a "
            'script, end it with: exec "$@"'
        )
    return ""


def advise_on_build(output: str) -> str:
    """Return advice for a failed build, or an empty string if the cause is not recognized."""
    if base := _NO_BASE_IMAGE.search(output):
        return (
            f"If {base[1]} is private, connect to its network or VPN, and run: ctl image login {base[1]}\n"
            "Otherwise, give a public image that name, and press r:\n"
            f"  ctl image pull IMAGE && ctl image tag IMAGE {base[1]}{base[2]}"
        )
    variable = _find_name(_NO_VARIABLE, output)
    if not variable:
        return ""
    return (
        f"The build seems to need the variable {variable}, and gets none from your shell. Set it "
        "in the file that the program reads, such as .env, or declare it with ARG in the "
        "Dockerfile."
    )


def explain_unserved(ingress: Ingress, classes: Sequence[IngressClass]) -> str:
    """Return advice if a third-party controller has not given an Ingress an address, or an empty string.

    The class is not replaced automatically, because only the missing address suggests that the controller is not
    running.
    """
    name = class_of(ingress)
    controllers = {item.metadata.name: item.spec.controller for item in classes}
    controller = controllers.get(name, CONTROLLER)
    if controller == CONTROLLER or ingress.status.loadBalancer.ingress:
        return ""
    return (
        f"ingress/{ingress.metadata.name} has no address, because the controller {controller} of its class {name} "
        f"has not given it one. Start that controller, or use the built-in one with: ingressClassName: {CLASS}"
    )


def _find_name(pattern: re.Pattern[str], text: str) -> str:
    """Return the text captured by the matching alternative of ``pattern``, or an empty string."""
    match = pattern.search(text)
    return match[match.lastindex or 0] if match else ""
