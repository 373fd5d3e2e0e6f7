"""The program ``kind``, which is ``ctl kind`` under its own name."""

from knarr.ctl.kind.commands import kind
from knarr.ctl.lib.parsing.program import Program


class _Kind(Program):
    name = "kind"
    root = kind
    original = "https://kind.sigs.k8s.io/docs/user/quick-start/#installation"


KIND = _Kind()
