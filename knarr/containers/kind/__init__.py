"""Code for ``ctl kind`` clusters that is shared by ctl, the kubelet, the proxy and the container engine."""

NETWORK = "kind"
"""The Docker network to which the real kind connects its nodes."""
API_PORT = 6443
"""The port on which the API server is reachable at the control plane node's address."""
REAL_KIND_COMMAND = 'ctl up && eval "$(ctl env --docker)"'
REAL_KIND = f"Install the real kind, and run it on knarr's engine after this line in a new shell: {REAL_KIND_COMMAND}"
"""The advice that is appended to warnings about incompatibilities with real kind."""
