"""Checks suggested commands with ctl's own parser, without running them."""

import shlex
from itertools import groupby

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT


def parse_advice(line: str) -> list[Context]:
    """Parse each ``ctl`` in a line of shell commands, and return their global flags. Raises UsageError."""
    commands = [list(words) for _, words in groupby(shlex.split(line), lambda word: word in ("|", "&&"))]
    return [read(ROOT, words[1:], Context)[1] for words in commands if words[0] == "ctl"]
