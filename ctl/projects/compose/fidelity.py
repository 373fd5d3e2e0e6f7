"""Decides whether a Compose project means the same on pods as on the Compose engine. Needs only the project's files."""

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.local import LocalConversion
from knarr.ctl.projects.compose.project import Project


def differences_on_pods(project: Project) -> list[str]:
    """What pods would change about the application, one sentence each; empty if the conversion is faithful."""
    try:
        return [note.replace(": omitted: ", " would lack ", 1) for note in LocalConversion(project).differences()]
    except CtlError as err:
        return [str(err)]
    except IsADirectoryError as err:
        return [f"the secret or config {err.filename} is a directory, which a pod cannot get"]
