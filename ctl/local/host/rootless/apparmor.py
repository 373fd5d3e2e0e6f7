"""Generates the AppArmor profile that lets knarr create user namespaces on hosts such as Ubuntu 24.04.

A profile applies to one executable. A profile for Python would exempt every Python program, and a profile for ``ctl``
would miss pytest and systemd units. So the profile applies to a launcher script, whose children inherit it.

Only programs that create a user namespace without CAP_SYS_ADMIN need the launcher. These are the namespace keeper, the
container test of ``ctl doctor``, and the runtime's shim on hosts without subordinate IDs.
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
    """Return the name of the AppArmor profile, which is unique to this installation of knarr."""
    # Earlier releases installed ctl beside the knarr package. Hash that old path, so that their profile is replaced.
    if script.match("knarr/ctl/local/host/rootless/*") and (script.parents[4] / "__init__.py").exists():
        script = script.parents[5] / script.relative_to(script.parents[4])
    return f"knarr-{zlib.crc32(os.fsencode(script)):08x}"


def profile_text(script: Path = LAUNCHER) -> str:
    """Return the text of the AppArmor profile that lets ``script`` create user namespaces."""
    path = re.sub(rb"[^\w/.-]", lambda match: b"\\x%02x" % match[0][0], os.fsencode(script))
    return PROFILE.format(name=profile_name(script), path=path.decode())
