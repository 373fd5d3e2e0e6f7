"""Runs other tests of this directory against an engine that has no namespaces, and uses ptrace instead."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SAMPLE = ("containers", "files", "health", "streams")
OTHERS = ("build", "compose", "images", "inspect_and_filters", "system", "volumes")
DIFFERENCES = {
    "test_the_hostname_can_be_the_nodes_in_a_private_network": "it compares the identifiers of namespaces",
    "test_stats_have_two_samples_and_end_with_the_container": "a container has no network interface of its own",
    "test_commands_get_hosts_shared_memory_and_no_network": "it reads the size of a tmpfs and the network interfaces",
    "test_commands_resolve_the_name_of_the_host": "it reads the routing table",
    "test_the_protected_paths_are_those_in_effect": "the tracer protects these paths, so they are not mounts",
    "test_a_tmpfs_lasts_while_a_container_runs_on_it": "the volume needs a mount",
    "test_a_bind_volume_is_removed_without_its_files[ro": "the volume needs a mount",
    "test_a_mount_that_fails_is_reported_without_its_options": "the volume needs a mount",
}
"""The tests that cannot pass, with the reason."""


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", [*SAMPLE, *(pytest.param(name, marks=pytest.mark.long) for name in OTHERS)])
def test_the_engine_behaves_the_same(name):
    selection = ["-m", "not long", "-k", f"not ({' or '.join(DIFFERENCES)})", f"test_{name}.py"]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *selection]
    environment = {**os.environ, "KNARR_TEST_ISOLATION": "ptrace"}
    result = subprocess.run(command, cwd=Path(__file__).parent, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
