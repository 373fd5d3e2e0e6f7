"""The ``docker`` command of a test run on a host that has none: ``python -m knarr.ctl.testkit.docker_cli DIR WORD...``.

It translates the name of the command, and leaves the rest to ctl, which has Docker's flags and output.
"""

import io
import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import redirect_stderr

from knarr.ctl import main as ctl
from knarr.ctl.lib import defaults
from knarr.ctl.lib.parsing.cli import Group
from knarr.installation.release import VERSION

IMAGE_COMMANDS = ("build", "history", "import", "load", "login", "logout", "pull", "push", "save", "tag")
COMMANDS = {
    "container": ["container"],
    "image": ["image"],
    "compose": ["compose", "--run-on=engine"],  # and not on the pods of the user's cluster
    "images": ["image", "ls"],
    "rmi": ["image", "rm"],
    "info": ["container", "system", "info"],
    "version": ["container", "system", "version"],
    **{name: ["image", name] for name in IMAGE_COMMANDS},
}
"""The docker commands that are not subcommands of ``ctl container``."""
BUILDER = {"Name": "default", "Driver": "docker", "Nodes": [{"Name": "default", "Status": "running"}]}
"""The engine's builder, as ``docker buildx ls`` describes it. python-on-whales asks for it before each build."""
NO_IMAGE = re.compile(r'error: no image "(.*)" on this node.*')
"""Matches ctl's error for a missing image. Clients recognize that case only by Docker's wording."""
KINDS = ("container", "image", "network", "volume")
REMEDY = "this test run's docker command calls ctl. For all of Docker's commands and options, install Docker's client"


def translate(words: Sequence[str]) -> list[str]:
    """Return the ctl command line for a docker command line."""
    if words[0] in ("buildx", "builder") and words[1:2] == ["build"]:
        words = words[1:]
    return [*COMMANDS.get(words[0], ["container", words[0]]), *words[1:]]


def describe_context(words: Sequence[str], host: str) -> str:
    """Return the output of ``docker context WORDS`` for the only context, which points to the engine at ``host``."""
    options = " ".join(words[1:])
    if words[0] == "show" or {"-q", "--quiet"} & set(words) or ".Name}}" in options.replace(" ", ""):
        return "default"
    if words[0] == "inspect":
        context = {"Name": "default", "Metadata": {}, "Endpoints": {"docker": {"Host": host, "SkipTLSVerify": False}}}
        return host if ".Host" in options else json.dumps(context if "json" in options else [context])
    row = {"Name": "default", "Description": "knarr", "DockerEndpoint": host, "Current": True, "Error": ""}
    return (
        json.dumps(row)
        if "json" in options
        else f"NAME        DESCRIPTION   DOCKER ENDPOINT\ndefault *   knarr         {host}"
    )


def select_state_dir(own: str, host: str, current: str) -> str | None:
    """Return the state directory of the engine at ``host``, which is DOCKER_HOST, or None if it is not knarr's.

    ``own`` is the run's state directory. ``current`` is KNARR_STATE_DIR, which the fixture ``knarr_env`` changes.
    """
    if host in ("", f"unix://{own.rpartition('/')[0]}/docker.sock"):
        return own
    return current if host == f"unix://{current}/run/docker.sock" else None


def _inspect(words: list[str]) -> int:
    """Run ``docker inspect``, which accepts the names of all kinds of objects."""
    words = [part for word in words for part in (word.split("=", 1) if word.startswith("--type=") else [word])]
    kinds: Sequence[str] = KINDS
    if "--type" in words[:-1]:
        position = words.index("--type")
        kinds = [words[position + 1]]
        del words[position : position + 2]
    results = []
    for kind in kinds:
        argv = [sys.executable, "-P", "-m", "knarr.ctl", *translate([kind, "inspect", *words])]
        results.append(subprocess.run(argv, capture_output=True, check=False))
        if not results[-1].returncode:
            break
    result = results[0] if results[-1].returncode else results[-1]
    sys.stdout.buffer.write(result.stdout)
    sys.stderr.buffer.write(result.stderr)
    return result.returncode


def main(own: str, words: list[str]) -> int | str:
    """Run a docker command line, and return its exit code or an error message."""
    host = os.environ.get("DOCKER_HOST", "")
    state_dir = select_state_dir(own, host, os.environ.get("KNARR_STATE_DIR", ""))
    if state_dir is None:
        return f"error: cannot connect to DOCKER_HOST={host}, because {REMEDY}"
    os.environ.update({"KNARR_STATE_DIR": state_dir, defaults.TEST_ENGINE_VARIABLE: own})
    if words[:1] in (["--version"], ["-v"]):
        return ctl.exit_code_of(["--version"])
    if words[:2] == ["buildx", "inspect"]:
        print(f"Name: {BUILDER['Name']}\nDriver: {BUILDER['Driver']}")
        return 0
    if words[:3] == ["buildx", "ls", "--format"] and "json" in "".join(words[3:]):
        print(json.dumps(BUILDER))
        return 0
    if words[:2] == ["buildx", "version"]:
        print(f"buildx v{VERSION} (knarr's built-in client)")
        return 0
    if words[:2] in (["context", "ls"], ["context", "list"], ["context", "show"], ["context", "inspect"]):
        print(describe_context(words[1:], os.environ.get("DOCKER_HOST", "")))
        return 0
    if words[:1] == ["inspect"]:
        return _inspect(words[1:])
    translated = translate(words or ["--help"])
    group = ctl.ROOT.find(translated[0])
    assert isinstance(group, Group)
    is_known = translated[0] != "container" or translated[1:2] in ([], ["--help"]) or group.find(translated[1])
    if not is_known or words[:1] in (["context"], ["socket"]):  # ctl's commands of these names have another meaning
        return f"error: 'docker {' '.join(words[:2])}' is not available, because {REMEDY}"
    if translated[0] != "image" or {"build", "login", "pull"} & set(translated[1:2]):  # these report while they run
        return ctl.exit_code_of(translated)
    with redirect_stderr(io.StringIO()) as errors:
        code = ctl.exit_code_of(translated)
    sys.stderr.write(NO_IMAGE.sub(r"Error response from daemon: No such image: \1", errors.getvalue()))
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2:]))
