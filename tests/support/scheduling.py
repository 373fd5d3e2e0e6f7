"""Decides which tests share a worker, and in which order the workers get them. Pure.

Workers take one group of tests after another, so a long group that starts last leaves the other workers idle.
"""

from pathlib import PurePath

ORDER = ("chaos", "e2e", "sim", "contract")
"""The directories whose tests take longest. The unit tests come last, and fill the gaps."""
LONGEST = (
    "guest",
    "e2e/test_dev_growth.py",
    "e2e/test_dev_charts.py",
    "e2e/test_dev_compose.py",
    "e2e/test_dev_convergence.py",
    "contract/envtest/test_controller_histories.py",
    "contract/engine/test_without_namespaces.py",
    "contract/engine/test_generated_builds.py",
    "contract/kubelet",
    "contract/engine/test_compose.py",
    "e2e/container",
    "unit/ctl/dev/test_histories.py",
    # These have the marker "serial", and so run in a phase of their own.
    "e2e/cluster/test_lessons.py",
    "e2e/test_upstream.py",
    "e2e/test_rootless.py",
    "e2e/cluster/test_machines.py",
    "e2e/cluster/test_control_planes.py",
    "e2e/cluster/test_upstream_lifecycle.py",
    "e2e/test_installation.py",
    "e2e/test_guides.py",
)
"""The directories and files that keep one worker busy for longest. They start first, in this order."""


def rank(path: PurePath) -> int:
    """The position of a file's tests in a parallel run. The path is relative to ``tests``."""
    places = (*LONGEST, *ORDER)
    return next((index for index, place in enumerate(places) if path.is_relative_to(place)), len(places))
