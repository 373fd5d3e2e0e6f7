"""Writes a project into the working directory, and runs ``ctl dev --dry-run`` on it in this process."""

import io
import json
from contextlib import redirect_stdout
from pathlib import Path

from knarr.ctl.dev.display.dry_run import print_plan
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.projects.progress import warn


def pod(name: str, *images: str) -> str:
    containers = [{"name": f"c{number}", "image": image} for number, image in enumerate(images or [name])]
    return json.dumps(
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": containers}}
    )


def write(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, "utf-8")


def plan_of(project: dict[str, str], /, **flags: object) -> dict:
    write(project)
    warn.cache_clear()
    with redirect_stdout(io.StringIO()) as output:
        print_plan(Selection(**flags), "default", False, "", as_json=True)
    return json.loads(output.getvalue())


def deployed(plan: dict) -> list[str]:
    return [item["name"] for item in plan["deploy"]]
