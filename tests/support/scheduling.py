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
OPTIONAL = (
    "contract/ctl/test_compose_files.py",
    "contract/ctl/test_kubectl_templates.py",
    "contract/ctl/test_yaml_spellings.py",
    "contract/engine/test_command_sequences.py",
    "contract/engine/test_compose_sequences.py",
    "contract/engine/test_docker_templates.py",
    "contract/engine/test_generated_builds.py",
    "contract/engine/test_run_options.py",
    "contract/envtest/test_controller_histories.py",
    "contract/envtest/test_controller_scenarios.py",
    "contract/envtest/test_generated_requests.py",
    "contract/envtest/test_scheduler_situations.py",
    "contract/envtest/test_served_versions.py",
    "contract/envtest/test_wire.py",
    "contract/kubelet/test_reference_kubelet.py",
    "e2e/cluster/test_clock.py",
    "e2e/cluster/test_external_backends.py",
    "e2e/cluster/test_kubectl.py",
    "e2e/cluster/test_lessons.py",
    "e2e/cluster/test_web_ui_changes.py",
    "e2e/cluster/test_web_ui_lists.py",
    "e2e/cluster/test_web_ui_states.py",
    "e2e/cluster/test_why_advice.py",
    "e2e/cluster/test_why_shared.py",
    "e2e/operators/test_clients.py",
    "e2e/proxy/test_references.py",
    "e2e/test_carried_trees.py",
    "e2e/test_dev.py",
    "e2e/test_dev_charts.py",
    "e2e/test_dev_compose.py",
    "e2e/test_dev_compose_networks.py",
    "e2e/test_dev_continuity.py",
    "e2e/test_dev_engine.py",
    "e2e/test_dev_skaffold.py",
    "e2e/test_dev_suggestions.py",
    "e2e/test_failed_starts.py",
    "e2e/test_good_guest.py",
    "e2e/test_keep_id.py",
    "e2e/test_kind.py",
    "e2e/test_leniencies.py",
    "e2e/test_nested.py",
    "e2e/test_ptrace_commands.py",
    "e2e/test_registry_port.py",
    "e2e/test_remedies.py",
    "e2e/test_restricted_hosts.py",
    "e2e/test_rootless_network.py",
    "e2e/test_rootless_owners.py",
    "e2e/test_stalls.py",
    "e2e/test_systemd.py",
    "e2e/test_testkit.py",
    "e2e/test_testkit_helpers.py",
    "e2e/test_upstream.py",
)
"""The files whose tests CI skips if a slow host has used up its time. They are costly, and test no guarantee."""


def rank(path: PurePath) -> int:
    """The position of a file's tests in a parallel run. The path is relative to ``tests``."""
    places = (*LONGEST, *ORDER)
    return next((index for index, place in enumerate(places) if path.is_relative_to(place)), len(places))
