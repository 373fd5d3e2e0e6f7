"""Start the zygote of a node without namespaces, like ``../shim/__main__.py``."""

import os
import sys

if os.path.exists(os.path.abspath(f"{__file__}/../../../__init__.py")):  # cri_runtime is inside the package knarr
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
else:  # in a checkout, it is beside that
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))

from knarr.cri_runtime.ptrace_isolation.pod import TracedSupervisor
from knarr.cri_runtime.shim import zygote

if __name__ == "__main__":
    zygote.main(TracedSupervisor)
