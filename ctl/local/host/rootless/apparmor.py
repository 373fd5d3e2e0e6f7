"""The AppArmor profile that allows knarr to create user namespaces where they are restricted, as on Ubuntu 24.04.

A profile applies to an executable file. One for the interpreter would lift the restriction for all Python programs, and
one for ``ctl`` would miss the pytest fixture and systemd's units. So programs that create a user namespace are started
through a script, and inherit its profile. A process may always join a namespace, and create one with CAP_SYS_ADMIN.

These programs are the namespace keeper, the container test of ``ctl doctor``, and on a node with one ID the runtime's
shim: its containers, which lack that capability, change their user by entering a new user namespace.
"""

import os
import re
import zlib
from pathlib import Path

from knarr.ctl.local.state.userns_launcher import LAUNCHER

PROFILE = """\
# Allows knarr to create the user namespaces of a rootless cluster. It confines nothing.
abi <abi/4.0>,

profile {name} "{path}" flags=(unconfined) {{
  userns,
}}
"""


def profile_name(script: Path = LAUNCHER) -> str:
    """The name of the profile and of its file. Each installation of knarr on a host has its own.

    Earlier releases installed ``ctl`` beside the package ``knarr``, not in it. The name is derived from that path, so
    that the profile replaces theirs.
    """
    if script.match("knarr/ctl/local/host/rootless/*") and (script.parents[4] / "__init__.py").exists():
        script = script.parents[5] / script.relative_to(script.parents[4])
    return f"knarr-{zlib.crc32(os.fsencode(script)):08x}"


def profile_text(script: Path = LAUNCHER) -> str:
    """The profile for a launcher script."""
    path = re.sub(rb"[^\w/.-]", lambda match: b"\\x%02x" % match[0][0], os.fsencode(script))
    return PROFILE.format(name=profile_name(script), path=path.decode())
