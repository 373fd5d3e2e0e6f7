"""What ``ctl kind``, the kubelet, the proxy and the engine must agree on for named clusters."""

NETWORK = "kind"
"""The Docker network to which the real kind connects its nodes."""
API_PORT = 6443
"""The port of the control plane node's address at which the API server responds."""
REAL_KIND_COMMAND = 'ctl up && eval "$(ctl env --docker)"'
REAL_KIND = f"To run the real kind on knarr's engine, use this line in a new shell: {REAL_KIND_COMMAND}"
"""The advice that follows every difference from kind that will probably break a script."""
