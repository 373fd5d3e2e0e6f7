"""Start the zygote: ``python -I -S -X utf8 .../cri_runtime/shim``. Standard input is its connection to the daemon."""

import os
import sys

if os.path.exists(os.path.abspath(f"{__file__}/../../../__init__.py")):  # cri_runtime is inside the package knarr
    sys.path.append(os.path.abspath(f"{__file__}/../../../.."))
else:  # in a checkout, it is beside that
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))

if __name__ == "__main__":  # a process cannot import modules once it has entered a container
    from knarr.installation.imports import make_own_eager

    make_own_eager()

from knarr.cri_runtime.shim import zygote
from knarr.cri_runtime.shim.supervisor import Supervisor

if __name__ == "__main__":
    zygote.main(Supervisor)
