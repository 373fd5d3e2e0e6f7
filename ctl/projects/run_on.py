"""Refuses ``--run-on pods``, with which knarr 0.10 ran a Compose project on pods."""

from typing import NoReturn

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.ctl.client.advice import suggest
from knarr.ctl.lib.errors import fail


def refuse_pods(deletes: bool = False) -> NoReturn:
    """Raise CtlError. A command that ``deletes`` would delete the engine's data if the user dropped the flag."""
    convert = suggest("ctl compose convert -o app.yaml && ctl dev -f app.yaml")
    problem = f"a Compose project no longer runs on pods. To get pods, convert it to manifests:\n  {convert}"
    if deletes:
        fail(
            f"nothing was deleted, because {problem}\nTo delete old claims, list them with "
            f"'{suggest('ctl get pvc')} -A -l {PROJECT_LABEL}', and pass their names to '{suggest('ctl delete pvc')}'."
        )
    fail(f"{problem}\nTo run it on the engine instead, omit --run-on. Its data is moved when its services start.")
