"""Warn about instructions that this builder accepts and BuildKit refuses.

BuildKit finds some errors when it parses the file, and others only in the stages that it builds. The checks are divided
in the same way. :mod:`.plan` warns about references to stages, and :mod:`.copy` about wildcards.

This module is pure (it does no I/O).
"""

import ipaddress
from collections.abc import Iterator
from contextlib import suppress

from knarr.cri_runtime.build.errors import docker_warning
from knarr.cri_runtime.build.instructions import SWITCHES, Expose, Instruction
from knarr.cri_runtime.build.parser import Dockerfile, Node
from knarr.cri_runtime.build.state import Action, CopyFiles, RunCommand, StageState, port_range
from knarr.formats.units import parse_duration

_NEWER_FLAGS = ("parents", "security")
"""The flags that the frontend in Docker 28 lacks."""
_DURATION_NS_MIN = 10**6


def check_file(dockerfile: Dockerfile) -> Iterator[str]:
    """Yield warnings about syntax that Docker would reject, even in stages that are not built."""
    for node in dockerfile.nodes:
        for reason in _node_errors(node, has_frontend=bool(dockerfile.syntax)):
            yield docker_warning(node.line, reason)


def check_step(state: StageState, instruction: Instruction, action: Action | None) -> list[str]:
    """Return the warnings for an instruction that was applied to ``state``."""
    return [docker_warning(instruction.line, reason) for reason in _step_errors(state, instruction, action)]


def _node_errors(node: Node, has_frontend: bool) -> Iterator[str]:
    if node.docker_error:
        yield node.docker_error
    if node.keyword == "HEALTHCHECK" and node.text.upper().startswith("NONE"):
        if node.text.upper() != "NONE":
            yield "HEALTHCHECK NONE takes no arguments"
        return
    for name, value in node.flags:
        if name in _NEWER_FLAGS and not has_frontend:
            yield f'in Docker 28, --{name} needs "# syntax=docker/dockerfile:1-labs" as the first line'
        lacks_value = value == "" if name in SWITCHES else value is None
        if lacks_value:
            yield f"--{name} needs a value"
        with suppress(ValueError):
            if node.keyword == "HEALTHCHECK" and 0 < parse_duration(value or "") < _DURATION_NS_MIN:
                yield f"--{name} is less than 1ms"


def _step_errors(state: StageState, instruction: Instruction, action: Action | None) -> Iterator[str]:
    if instruction.has_quoted_blank:
        remedy = "remove the quotes" if isinstance(instruction, Expose) else 'use the JSON form, such as ["a b", "/c"]'
        yield f"it splits the arguments even at quoted or escaped spaces; {remedy}"
    if isinstance(instruction, Expose):
        for port in " ".join(map(state.expand, instruction.ports)).split():
            if not _has_valid_host_part(port):
                yield f'the address or port of the host in "{port}" is invalid'
    if isinstance(action, CopyFiles):
        if action.linked and not all(name.isdecimal() or name in ("", "root") for name in action.owner.split(":", 1)):
            yield f"--link cannot look up the names in --chown={action.owner}; use numeric IDs"
        if action.checksum and len(action.sources) != 1:
            yield "--checksum needs exactly one URL"
        if any("/" in document.name for document in action.documents):
            yield "the name of a here-document has a slash"
    if isinstance(action, RunCommand):
        if "" in action.environment:
            yield "an earlier ENV has set a variable whose name is empty"
        for mount in action.mounts:
            if mount.from_.isdecimal():
                yield f"--mount takes from={mount.from_} for an image; give the stage a name"
            if mount.kind == "secret" and mount.source not in ("/", mount.id):
                yield "a secret cannot have both an id and a source"


def _has_valid_host_part(port: str) -> bool:
    """Return whether the host address and host port in a mapping such as ``127.0.0.1:80:8080`` are valid."""
    host, _, container = port.rpartition(":")
    address, _, host_ports = host.rpartition(":")
    try:
        ipaddress.ip_address(address.strip("[]") or "::")
    except ValueError:
        return False
    host_count = len(port_range(host_ports))
    container_count = len(port_range(container.partition("/")[0]))
    return not host_ports or (host_count > 0 and container_count in (1, host_count))
