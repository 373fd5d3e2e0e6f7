"""The pool of pre-created sandboxes, on a real node."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from waiting import until

from protos.cri import runtime_pb2 as cri

AT_ONCE = 3


def test_a_pooled_sandbox_that_dies_leaks_nothing(mortal: Any) -> None:
    mortal.run(mortal.run_sandbox())
    [spare] = until(mortal.spares, "a spare supervisor")
    mortal.remove_all()
    os.kill(spare, signal.SIGKILL)
    mortal.assert_clean()


def test_pods_of_another_kind_reclaim_the_addresses_of_pooled_sandboxes(mortal: Any) -> None:
    mortal.stop()
    mortal.pod_cidr = mortal.pod_cidr.replace("/24", "/29")  # with five addresses for pods
    mortal.start()
    with ThreadPoolExecutor(AT_ONCE) as clients:
        pods = list(clients.map(lambda _: mortal.run_sandbox(), range(AT_ONCE)))
    mortal.run(pods[0])
    until(lambda: len(mortal.spares()) == 5 - AT_ONCE, "sandboxes that have the other addresses")
    other = mortal.sandbox_config()
    other.linux.security_context.namespace_options.pid = cri.CONTAINER
    mortal.run(mortal.run_sandbox(other))
