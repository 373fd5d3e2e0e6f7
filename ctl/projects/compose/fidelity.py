"""Checks whether a Compose project would behave the same on pods as on the Compose engine."""

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.local import LocalConversion
from knarr.ctl.projects.compose.project import Project


def differences_on_pods(project: Project) -> list[str]:
    """Return one message for each way in which the project would behave differently on pods."""
    try:
        return [note.replace(": omitted: ", " would lack ", 1) for note in LocalConversion(project).differences()]
    except CtlError as err:
        return [str(err)]
    except IsADirectoryError as err:
        return [f"the secret or config {err.filename} is a directory, which a pod cannot get"]
