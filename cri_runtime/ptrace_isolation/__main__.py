"""Start the zygote (the process that forks the pods' supervisors) on a node without namespaces.

``../shim/__main__.py`` does the same on a node with namespaces.
"""

import os
import sys

if os.path.exists(os.path.abspath(f"{__file__}/../../../__init__.py")):  # cri_runtime is inside the knarr package
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
else:  # in a source checkout, cri_runtime is next to the knarr package
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))

if __name__ == "__main__":  # a process cannot import modules once it has entered a container
    from knarr.installation.imports import make_own_eager

    make_own_eager()

from knarr.cri_runtime.ptrace_isolation.pod import TracedSupervisor
from knarr.cri_runtime.shim import zygote
from knarr.linux import ptrace_mode

if __name__ == "__main__":
    ptrace_mode.enter()
    zygote.main(TracedSupervisor)
