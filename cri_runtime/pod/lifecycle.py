"""The state transitions of CRI sandboxes and containers.

A container goes from created to running to exited, or straight to exited if it fails to start. A sandbox goes from
ready to not ready. Neither ever returns to an earlier state. Source: CRI v1. This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from knarr.containers import interception
from knarr.cri_runtime.pod.errors import WrongState
from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord, Status

LOST_CODE = 255
LOST_TEXT = "the pod's supervisor died, and the container with it"


def require_ready(record: SandboxRecord) -> None:
    """Raises WrongState unless the sandbox is READY."""
    if not record.ready:
        raise WrongState(f'pod sandbox "{record.id[:13]}" is not ready: it was stopped or has died; create a new one')


def require_created(record: ContainerRecord) -> None:
    """Raises WrongState unless the container may be started."""
    if record.status.state != "created":
        raise WrongState(
            f'container "{record.id[:13]}" is {record.status.state.upper()}, not CREATED: '
            f"a container starts once; create another attempt"
        )


def require_running(record: ContainerRecord) -> None:
    """Raises WrongState unless the container is RUNNING."""
    if record.status.state != "running":
        raise WrongState(f'container "{record.id[:13]}" is {record.status.state.upper()}, not RUNNING')


def apply_report(record: ContainerRecord, report: Mapping[str, Any]) -> ContainerRecord:
    """Return the container's record updated with a status report. The state never moves backwards."""
    if record.status.state == "exited" or report["state"] not in ("running", "exited"):
        return record
    if report["state"] == "running":
        return replace(record, status=_running_status(report))
    return replace(record, status=_exit_status(report))


def _running_status(report: Mapping[str, Any]) -> Status:
    status = Status("running", report["pid"], report["started_at"])
    if "interceptor" not in report:
        return status
    holder_pid, description = report["interceptor"]
    status = replace(status, reason=interception.REASON, message=description)
    return replace(status, holder_pid=holder_pid, is_idle=report["idle"])


def _exit_status(report: Mapping[str, Any]) -> Status:
    code = report["exit_code"]
    error = report.get("error")
    if report.get("lost"):
        reason = "Unknown"
        message = LOST_TEXT
    elif error:
        reason = "StartError"
        message = start_error_text(error)
    elif report.get("oom"):
        reason = "OOMKilled"
        message = "a process of the container exceeded the memory limit"
    else:
        reason = "Error" if code else "Completed"
        message = ""
    return Status("exited", 0, report["started_at"], report["finished_at"], code, reason, message)


def start_error_text(error: Mapping[str, Any]) -> str:
    """Format the user-facing error message for a container that failed to start."""
    path = f": {error['path']}" if error["path"] else ""
    return f"cannot {error['step']}: {error['text']}{path}"


def mark_lost(record: ContainerRecord, now: int) -> ContainerRecord:
    """Return the record marked as exited with an unknown reason, if it was running when its supervisor died."""
    if record.status.state != "running":
        return record
    return replace(record, status=Status("exited", 0, record.status.started_at, now, LOST_CODE, "Unknown", LOST_TEXT))


def report_of(record: ContainerRecord) -> dict[str, Any]:
    """Convert a container's status to the format of the status file that the pod's supervisor normally writes."""
    status = record.status
    return {
        "state": status.state,
        "pid": status.pid,
        "exit_code": status.exit_code,
        "started_at": status.started_at,
        "finished_at": status.finished_at,
        "lost": status.reason == "Unknown",
    }
