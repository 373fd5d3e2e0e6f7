"""Keeps Ctrl-C and SIGTERM from getting lost in a finalizer.

Their handlers raise an exception in whatever code is running. If that is a ``__del__`` method or the callback of a weak
reference, Python prints "Exception ignored" and continues. Every import ends with such a callback.
"""

import sys


def keep_interrupts() -> None:
    """From now on, raise an ignored KeyboardInterrupt or SystemExit again at the next call of a Python function."""
    report = sys.unraisablehook

    def on_ignored(ignored: sys.UnraisableHookArgs) -> None:
        error = ignored.exc_value
        if not isinstance(error, KeyboardInterrupt | SystemExit):
            report(ignored)
            return

        def raise_again(_frame: object, event: str, _argument: object) -> None:
            if event == "call":
                raise error

        # Python would also ignore an exception from this hook. It removes a profile function once that has raised.
        sys.setprofile(raise_again)

    sys.unraisablehook = on_ignored
