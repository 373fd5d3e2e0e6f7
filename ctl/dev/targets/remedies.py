"""Recognizes common failures in logs and diagnostics, and suggests fixes. This module is pure (it does no I/O)."""

import re
from collections.abc import Sequence

from knarr.control.api.networking.ingress import CLASS, CONTROLLER, class_of
from knarr.control.insight import addresses
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass

_NO_BASE_IMAGE = re.compile(r"(?<!\S)((?!docker\.io/)[\w-]+\.[\w.:-]+)(/\S+): no such local image, and ")
_NO_PACKAGE = re.compile(r"node_modules missing|Cannot find (module|package) '[^./]")
_NO_PROGRAM = re.compile(r"sh: (?:(?:line )?\d+: )?(\S+): (?:command )?not found")
_NO_VARIABLE = re.compile(
    r"\b([A-Z][A-Z0-9_]{2,}) (?:environment variable|env var)"
    r"|[Ee]nvironment variable:? ['\"]?([A-Z][A-Z0-9_]{2,})\b"
    r"|KeyError: '([A-Z][A-Z0-9_]{2,})'"
)


def advise_on_crash(log: Sequence[str], has_succeeded: bool = False) -> str:
    """Return advice for a failing container, or an empty string if the cause is not recognized.

    ``has_succeeded`` says that the container has exited with code 0, although it should keep running.
    """
    text = "\n".join(log)
    lookups = filter(addresses.LOOKUP_FAILED.search, log)
    if hosts := [address.host for line in lookups for address in addresses.unresolved_in(line)]:
        return (
            f"The name {hosts[0]} does not resolve. Add that service to the project, or replace the name in the "
            "application's settings or code with that of a service or host that can be reached."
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
    if has_succeeded:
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
