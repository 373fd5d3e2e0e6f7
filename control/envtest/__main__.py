"""The entry point of the ``kube-apiserver`` replacement that ``ctl envtest`` provides."""

import gc
import os
import sys

from knarr.control.envtest import flags
from knarr.control.envtest.report import report


def main() -> None:
    """Run the API server until SIGTERM."""
    # envtest first runs --help, so parse the flags before importing the server.
    args, warnings = flags.parse(sys.argv[1:])
    gc.disable()  # imports create no garbage
    import knarr.network.aiohttp_without_cas  # noqa: F401
    from knarr.control.envtest.server import serve
    from knarr.processes.process import configure_logging, run

    gc.freeze()
    gc.set_threshold(10_000)
    gc.enable()
    configure_logging("kube-apiserver", level="debug" if args.v >= flags.DEBUG_VERBOSITY else "info")
    run(serve(args, warnings, os.environ.get(flags.CONTROLLERS_VARIABLE, "")))


if __name__ == "__main__":
    try:
        main()
    except SystemExit as stop:
        if isinstance(stop.code, str):
            report([stop.code])
        raise
