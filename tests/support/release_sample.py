"""Chooses the long tests that fit into the release check. Pure.

Each candidate is ranked by a hash of the seed and its own name. A fix that adds a test therefore displaces at most one
other test, whereas a shuffle would draw a whole new sample.
"""

import hashlib
import re
from collections import defaultdict

GROUPS = {
    r"tests/e2e/test_rootless.py::\w+\[bookworm": 0,  # CI runs on Debian 12, so the tests on Debian 13 matter more
    r"tests/e2e/test_upstream.py::\w+\[(oldest|root)\b": 1,  # the tests of one version share a cluster
    # CI has run the same tests with knarr in place of etcd or containerd.
    r"tests/(?:contract/(?:cri|etcd|kubelet)|unit)/(.*\.py)::\w+\[.*(?:etcd|containerd)": 6,
    # Each guest takes a CPU for at least ten minutes. The desktop is an x86-64 guest with systemd.
    r"tests/guest/(?!test_(?:aarch64|desktop).py)|tests/long/.*\[guest-": 0,
    r"tests/sim/(cluster|engine)/": 0,  # the campaigns run the same simulations with new seeds
    r"tests/long/.*\[host-(container|no-userns)": 0,  # host-runner is kept, because it resembles GitHub's runners
    r"tests/long/.*\[soak-.*|tests/e2e/test_dev_growth.py": 1,
    r"tests/e2e/operators/test_clients.py::\w+_under_load.*": 0,
    r"tests/e2e/test_(?:dev(?:_charts|_compose|_services|_suggestions)?|chart_releases|intercept).py::\w+": 12,
}
"""How many groups of tests run, of those that a pattern matches. Tests form a group if the match, or the pattern's
first parenthesis, is the same text."""

VARIANTS = {
    r"tests/guest/test_desktop.py": 1,
    r"tests/e2e/cluster/test_lessons.py": 1000,  # each lesson continues with the cluster of the one before
    r"tests/contract/engine/test_without_namespaces.py|tests/e2e/test_single_id_load.py": 1000,
    r"tests/contract/engine/test_built_in_client.py|tests/e2e/test_(setup|minikube).py": 1000,  # for ctl setup
    r"tests/long/|tests/e2e/test_rootless.py|tests/e2e/cluster/test_releases.py|tests/guest/": 1000,
    r"tests/contract/ctl/test_kubectl_templates.py|tests/contract/engine/test_docker_templates.py": 200,
    r"tests/contract/control/differential/|tests/contract/engine/test_run_options.py": 50,
    r"tests/contract/engine/test_generated_builds.py::test_(both|other)": 30,
    r"tests/contract/ctl/test_yaml_spellings.py|tests/contract/engine/test_command_sequences.py": 10,
    r"tests/e2e/test_call_sequences.py": 10,
    r"tests/contract/|tests/unit/|tests/sim/|tests/e2e/test_carried_trees.py": 3,
    r"tests/e2e/(test_interruptions.py::test_every_step_can|test_dev_histories.py|test_good_guest.py)": 3,
    r"": 1,
}
"""With how many sets of parameters a test function runs. The first pattern that matches applies."""


def sample(tests: list[str], seed: int) -> list[str]:
    """Return the IDs of the tests that the seed chooses, in their original order."""
    for pattern, count in GROUPS.items():
        groups = {test: match[match.lastindex or 0] for test in tests if (match := re.match(pattern, test))}
        chosen = _choose(set(groups.values()), count, seed)
        tests = [test for test in tests if test not in groups or groups[test] in chosen]

    functions = defaultdict(set)
    for test in tests:
        functions[test.partition("[")[0]].add(test)
    chosen = set()
    for function, variants in functions.items():
        count = next(count for pattern, count in VARIANTS.items() if re.match(pattern, function))
        chosen |= _choose(variants, count, seed)
    return [test for test in tests if test in chosen]


def _choose(names: set[str], count: int, seed: int) -> set[str]:
    ranked = sorted(names, key=lambda name: hashlib.sha256(f"{seed} {name}".encode()).digest())
    return set(ranked[:count])
