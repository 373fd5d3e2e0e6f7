"""The pool of pre-created sandboxes, on a real node."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

AT_ONCE = 3


def test_a_pooled_sandbox_that_dies_leaks_nothing(own_runtime: Any) -> None:
    own_runtime.run(own_runtime.run_sandbox())
    [spare] = until(own_runtime.spares, "a spare supervisor")
    own_runtime.remove_all()
    os.kill(spare, signal.SIGKILL)
    own_runtime.assert_clean()


def test_pods_of_another_kind_reclaim_the_addresses_of_pooled_sandboxes(own_runtime: Any) -> None:
    own_runtime.stop()
    own_runtime.pod_cidr = own_runtime.pod_cidr.replace("/24", "/29")  # with five addresses for pods
    own_runtime.start()
    with ThreadPoolExecutor(AT_ONCE) as clients:
        pods = list(clients.map(lambda _: own_runtime.run_sandbox(), range(AT_ONCE)))
    own_runtime.run(pods[0])
    until(lambda: len(own_runtime.spares()) == 5 - AT_ONCE, "sandboxes that have the other addresses")
    other = own_runtime.sandbox_config()
    other.linux.security_context.namespace_options.pid = cri.CONTAINER
    own_runtime.run(own_runtime.run_sandbox(other))
