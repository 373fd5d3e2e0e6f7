"""Runs other tests of this directory against an engine that has no namespaces, and uses ptrace instead."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SAMPLE = ("containers", "files", "health", "streams")
UNSUITABLE = {
    "cgroups": "it reads and nests each container's own cgroups",
    "command_sequences": "it compares warnings with dockerd, which has cgroups",
    "compose_sequences": "it reads the containers' files in /proc/PID/root",
    "emulated_limits": "it compares a node that has cgroups with one that has none",
    "generated_builds": "it chooses the isolations itself",
    "networks": "it enters the containers' network namespaces; tests/e2e/test_ptrace_networks.py takes its place",
    "run_options": "it compares the mounts, interfaces and cgroups with those of dockerd",
    "without_namespaces": "it is this file",
}
"""The files that cannot run in this isolation, with the reason."""
FILES = sorted(path.stem.removeprefix("test_") for path in Path(__file__).parent.glob("test_*.py"))
OTHERS = [name for name in FILES if name not in (*SAMPLE, *UNSUITABLE)]
DIFFERENCES = {
    "test_the_hostname_can_be_the_nodes_in_a_private_network": "it compares the identifiers of namespaces",
    "test_stats_have_two_samples_and_end_with_the_container": "a container has no network interface of its own",
    "test_commands_get_hosts_shared_memory_and_no_network": "it reads the size of a tmpfs and the network interfaces",
    "test_commands_resolve_the_name_of_the_host": "it reads the routing table",
    "test_the_protected_paths_are_those_in_effect": "the tracer protects these paths, so they are not mounts",
    "test_a_tmpfs_lasts_while_a_container_runs_on_it": "the volume needs a mount",
    "test_a_bind_volume_is_removed_without_its_files[ro": "the volume needs a mount",
    "test_a_mount_that_fails_is_reported_without_its_options": "the volume needs a mount",
    "test_the_gateway_is_the_hosts_address": "it reads the routing table",
    "test_a_project_starts_works_and_stops[ctl-edits": "it reads the routing table",
    "test_mounts_below_a_read_only_bind_mount": "a bind mount cannot hide its submounts",
    "test_32_bit_programs_run_and_are_filtered": "32-bit programs do not run",
    "test_a_privileged_container_keeps_a_profile_that_the_user_has_provided": "every container has the tracer's filter",
    "test_container_flags_reach_the_engine_and_its_warnings_reach_the_user": "it sets a sysctl",
    "test_the_next_engine_cleans_up_after_a_killed_one": "the engine cannot remove the test's mount",
    "test_an_idle_engine_exits": "it starts an engine of its own, which expects namespaces",
    "test_a_container_joins_the_pid_and_ipc_namespaces_of_another": "containers cannot share their processes",
    "test_a_container_joins_one_in_the_hosts_namespaces": "containers cannot share their processes",
    "test_names_and_files_match_docker": "the domain name is a sysctl",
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
