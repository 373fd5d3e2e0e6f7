"""The devices of pods, from device plugins, DRA drivers and the host's GPUs."""
