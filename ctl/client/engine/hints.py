"""Hints for common mistakes with Docker containers. ctl adds them, so the Engine API's messages stay like Docker's."""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from knarr.containers.image_names import similar_image
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

REJECTION = r"(?i)unrecogni[sz]ed|unknown|invalid|illegal|unexpected|bad option|no such|not (found|defined)"
"""Matches a line in which a program or the runtime rejects an argument."""


def container_command(client: Client, verb: str, flags: Sequence[str], words: Sequence[str]) -> str:
    """Return the ``ctl container`` command for a pod command whose arguments name a Docker container, or else ""."""
    containers = client.list_containers(all=True)
    for index, word in enumerate(words if verb == "cp" else words[:1]):
        name, colon, path = word.removeprefix("container/").partition(":")
        for item in containers if colon or verb != "cp" else ():
            own = item["Names"][0].removeprefix("/")
            if name in (own, item["Id"], item["Id"][:12], (item["Labels"] or {}).get("com.docker.compose.service")):
                arguments = [*words[:index], own + colon + path, *words[index + 1 :]]
                return shlex.join(["ctl", "container", verb, *flags, *arguments])
    return ""


def misplaced_flag(command: cli.Command, words: Sequence[str], subject: str, error: str) -> str:
    """Return a hint if ``error`` rejects an option of ``command`` that was passed to the container, or else "".

    ``words`` are the arguments after the ``subject``, such as the image.
    """
    options = {name for parameter in command.parameters for name in parameter.names if name.startswith("-")}
    rejections = "\n".join(line for line in error.splitlines() if re.search(REJECTION, line))
    for word in words:
        flag = word.partition("=")[0]
        # A short flag after the name of a program is most likely meant for that program.
        is_own = flag in options if flag.startswith("--") else flag[:2] in options and words[0].startswith("-")
        letter = re.escape(flag[1:2])
        if is_own and re.search(rf"(?<![\w-])({re.escape(flag)}|-{letter}|-- '?{letter})(?![\w-])", rejections):
            return f"Hint: {flag} was passed to the container. If it is an option for ctl, put it before the {subject}."
    return ""


@contextmanager
def with_similar_image(client: Client, image: str) -> Iterator[None]:
    """If the block raises a DaemonError and ``image`` is missing, add a similar local name to the error."""
    try:
        yield
    except DaemonError as err:
        with suppress(CtlError):
            tags = [tag for item in client.get("/images/json") for tag in item["RepoTags"] or ()]
            if similar := similar_image(image, tags):
                err.args = (f"{err}\nHint: did you mean the local image {similar}?",)
        raise
