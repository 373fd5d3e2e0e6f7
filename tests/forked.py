"""Runs a part of a test in a forked child, since it would change the process of all others."""

import gc
import os
from collections.abc import Callable


def in_child(work: Callable[[], None]) -> None:
    """Run ``work`` in a forked child; its exception's text comes back as a failure.

    The child collects no garbage: what other tests left may end only with threads, which a child does not have.
    """
    read, write = os.pipe()
    gc.disable()
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            work()
            code = 0
        except BaseException as err:
            os.write(write, repr(err).encode()[:4000])
        finally:  # it must not go on with the tests
            os._exit(code)
    gc.enable()
    os.close(write)
    with os.fdopen(read, "rb") as pipe:
        failure = pipe.read().decode()
    status = os.waitpid(pid, 0)[1]
    assert not failure, failure
    assert status == 0, f"the child ended with {os.waitstatus_to_exitcode(status)}"
