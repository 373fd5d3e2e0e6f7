"""The tests in this directory that containerd 1.6 cannot run, with reasons. All others run on both runtimes.

Each name is that of a test or of a whole module.
"""

ONLY_OURS: dict[str, tuple[str, ...]] = {
    "of knarr itself: its processes, records and cgroups": (
        "test_birth",
        "test_breakout",
        "test_hostile",
        "test_power_loss",
        "test_the_daemons_cgroup_parent_goes_with_its_last_pod",
        "test_a_container_whose_limits_the_kernel_refuses_leaves_nothing",
        "test_rpcs_that_are_not_built_say_so",
        "test_hosts_names_the_pod",
        "test_ambient_unknown_and_full_names_of_capabilities",
        "test_paths_of_the_kernel_are_masked_unasked",
        "test_mounts_that_are_refused",
    ),
    "of cgroup v2 and AppArmor, in a guest: slow enough with one runtime": ("test_cgroup2", "test_apparmor"),
    "rpcs that came after containerd 1.6": (
        "test_cgroup_driver_is_cgroupfs",
        "test_events_tell_the_life_of_a_pod",
        "test_every_metric_has_the_labels_of_its_descriptor",
        "test_the_streaming_rpcs_return_the_same_as_the_lists",
        "test_resources_of_a_pod",
    ),
    "fields that came after it: handlers, stop signal, user, strict groups, bytes in the environment": (
        "test_the_default_handler_is_reported",
        "test_the_stop_signal_is_the_containers",
        "test_the_user_is_reported_and_its_groups_are_strict",
        "test_an_environment_may_hold_any_bytes",
        "test_the_oom_score_of_a_running_container_is_changed",
    ),
    "user namespaces, image volumes and recursive read-only mounts came after it": (
        "test_user_namespaces",
        "test_an_image_is_a_read_only_volume",
        "test_a_part_of_an_image",
        "test_image_volumes_that_are_refused",
        "test_recursive_read_only",
    ),
    "devices by name (CDI) came after it": ("test_device_hooks",),
    "containerd lets users do that since 2.0": ("test_users_may_open_low_ports_and_ping",),
    "its WebSocket has no half-close, and it lets nobody hear what was said before they were attached": (
        "test_the_end_of_the_input_reaches_the_container",
        "test_the_client_with_the_only_input_gets_the_earlier_output",
        "test_a_client_that_attaches_before_the_start_gets_every_byte",
        "test_a_client_that_attaches_before_the_start_of_a_terminal_sees_its_first_words",
        "test_a_client_that_waited_for_the_start_and_left_stops_nothing",
        "test_a_client_that_left_before_the_start_makes_room_for_another",
    ),
    "its privileged containers have a read-only /sys here": ("test_privileged_may_change_the_kernels_objects",),
    "it fails the validation suite's spec: stop of an unknown id": (
        "test_stop_of_a_pod_that_is_not_there_succeeds",
        "test_stop_of_a_container_that_is_not_there_succeeds",
    ),
    "its ExecSync waits for whoever holds the output, and its cap is more than a message may have": (
        "test_exec_sync_that_times_out_kills_children_too",
        "test_exec_sync_output_is_capped_and_background_children_do_not_hold_it",
    ),
}
