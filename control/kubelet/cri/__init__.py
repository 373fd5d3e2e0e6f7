"""The kubelet's interface to the container runtime's state, events and images."""
