"""The tests in this directory that containerd 1.6 cannot run, with reasons. All others run on both runtimes.

Each name is that of a test or of a whole module.
"""

KNARR_ONLY: dict[str, tuple[str, ...]] = {
    "tests of knarr itself: its processes, records and cgroups": (
        "test_spawn",
        "test_breakout",
        "test_resource_exhaustion",
        "test_power_loss",
        "test_recovery",
        "test_failure_isolation",
        "test_the_daemons_parent_cgroup_is_removed_with_its_last_pod",
        "test_a_container_whose_limits_the_kernel_rejects_leaks_nothing",
        "test_unimplemented_rpcs_return_unimplemented",
        "test_the_hosts_file_names_the_pod",
        "test_ambient_unknown_and_full_names_of_capabilities",
        "test_kernel_paths_are_masked_by_default",
        "test_invalid_mounts_are_rejected",
    ),
    "tests of cgroup v2 and AppArmor, in a guest: slow enough with one runtime": ("test_cgroup2", "test_apparmor"),
    "RPCs that containerd 1.6 lacks": (
        "test_cgroup_driver_is_cgroupfs",
        "test_events_report_the_pod_lifecycle",
        "test_every_metric_has_the_labels_of_its_descriptor",
        "test_the_streaming_rpcs_return_the_same_as_the_lists",
        "test_resources_of_a_pod",
    ),
    "fields that it lacks: handlers, stop signal, user, strict groups, bytes in the environment": (
        "test_the_default_handler_is_reported",
        "test_the_containers_stop_signal_is_used",
        "test_the_user_is_reported_and_its_groups_are_strict",
        "test_an_environment_may_hold_any_bytes",
        "test_the_oom_score_of_a_running_container_is_changed",
    ),
    "user namespaces, image volumes and recursive read-only mounts, which it lacks": (
        "test_user_namespaces",
        "test_an_image_is_a_read_only_volume",
        "test_an_image_volume_with_a_sub_path",
        "test_image_volumes_that_are_refused",
        "test_recursive_read_only",
    ),
    "devices by name (CDI), which it lacks": ("test_device_hooks",),
    "containerd lets users do that since 2.0": ("test_users_may_open_low_ports_and_ping",),
    "its WebSocket has no half-close, and it does not replay output from before an attach": (
        "test_stdin_eof_reaches_the_container",
        "test_the_end_of_its_input_detaches_a_client_if_stdin_stays_open",
        "test_the_stdin_once_client_gets_the_earlier_output",
        "test_the_stdin_once_client_gets_the_output_of_a_closed_stream",
        "test_a_client_that_attaches_before_the_start_gets_every_byte",
        "test_a_client_that_attaches_to_a_terminal_before_the_start_sees_its_first_output",
        "test_a_client_that_disconnects_before_the_start_blocks_nothing",
        "test_a_client_that_disconnects_before_the_start_frees_its_slot",
    ),
    "its privileged containers have a read-only /sys here": ("test_privileged_may_modify_kernel_objects",),
    "it fails the validation suite's spec: stop of an unknown id": (
        "test_stopping_a_missing_pod_succeeds",
        "test_stopping_a_missing_container_succeeds",
    ),
    "its ExecSync waits for every process that holds the output, and its limit exceeds the message size": (
        "test_exec_sync_that_times_out_kills_children_too",
        "test_exec_sync_output_is_capped_and_background_children_do_not_block_it",
    ),
}
