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
    _import_aiohttp()
    from knarr.control.envtest.server import serve
    from knarr.processes.process import configure_logging, run

    gc.freeze()
    gc.set_threshold(10_000)
    gc.enable()
    configure_logging("kube-apiserver", level="debug" if args.v >= flags.DEBUG_VERBOSITY else "info")
    run(serve(args, warnings, os.environ.get(flags.CONTROLLERS_VARIABLE, "")))


def _import_aiohttp() -> None:
    """Keep aiohttp from loading the system's CAs into its default TLS context, which the server never uses."""
    before = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    import aiohttp  # noqa: F401

    if before is None:
        del os.environ["SSL_CERT_FILE"]
    else:
        os.environ["SSL_CERT_FILE"] = before


if __name__ == "__main__":
    try:
        main()
    except SystemExit as stop:
        if isinstance(stop.code, str):
            report([stop.code])
        raise
