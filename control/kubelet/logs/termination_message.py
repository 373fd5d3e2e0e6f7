"""Reads the termination message of a container that has exited."""

import os
from pathlib import Path

from knarr.control.kubelet.decisions.state import Container
from knarr.control.kubelet.logs.reader import last_output
from knarr.protos.k8s import core_v1_pb2 as core

MESSAGE_BYTES_MAX = 4096
LOG_LINES_MAX, LOG_BYTES_MAX = 80, 2048
"""The maximum amount of log output to use as a termination message (FallbackToLogsOnError)."""


def termination_message(container: Container, spec: core.Container | None) -> str:
    """Return the message from the container's file, or from its log if the spec requests that."""
    try:
        with Path(container.message_path).open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - MESSAGE_BYTES_MAX))
            message = file.read(MESSAGE_BYTES_MAX).decode(errors="replace")
        falls_back = spec is not None and spec.terminationMessagePolicy == "FallbackToLogsOnError"
        if message or not falls_back or not container.exit_code or not container.log_path:
            return message
        return last_output(Path(container.log_path), LOG_LINES_MAX, LOG_BYTES_MAX)
    except OSError:
        return ""
