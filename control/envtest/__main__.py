"""The entry point of the ``kube-apiserver`` replacement that ``ctl envtest`` provides."""

import gc
import os
import sys
from importlib import import_module

from knarr.control.envtest import flags
from knarr.control.envtest.report import report
lazy from knarr.control.envtest.server import serve
lazy from knarr.processes.process import configure_logging, run


def main() -> None:
    """Run the API server until SIGTERM."""
    # envtest first runs --help, so parse the flags before the server is imported.
    args, warnings = flags.parse(sys.argv[1:])
    gc.disable()  # imports create no garbage
    import_module("knarr.network.aiohttp_without_cas")
    server = serve(args, warnings, os.environ.get(flags.CONTROLLERS_VARIABLE, ""))
    gc.freeze()
    gc.set_threshold(10_000)
    gc.enable()
    configure_logging("kube-apiserver", level="debug" if args.v >= flags.DEBUG_VERBOSITY else "info")
    run(server)


if __name__ == "__main__":
    try:
        main()
    except SystemExit as stop:
        if isinstance(stop.code, str):
            report([stop.code])
        raise
