"""Runs ctl command lines in one process, because starting Python takes longer than a command.

Reads one JSON array of arguments per line. Writes the exit code, stderr, and whether the fast path did the work.
"""

import io
import json
import os
import sys
from contextlib import redirect_stderr
from unittest import mock

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import report
from knarr.ctl.main import run

requests = sys.stdin
responses = os.fdopen(os.dup(1), "w")
os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # some commands write to the descriptor itself
for line in requests:
    sys.stdin = io.TextIOWrapper(io.BytesIO(b"y\nFROM_STDIN=a=b\n"))
    with (
        redirect_stderr(io.StringIO()) as stderr,
        mock.patch.object(Context, "client", autospec=True, side_effect=Context.client) as full_client,
    ):
        try:
            code = run(json.loads(line)) or 0
        except BaseException as error:
            code = report(error)
    print(json.dumps([code, stderr.getvalue(), not full_client.called]), file=responses, flush=True)
