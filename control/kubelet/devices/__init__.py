"""The devices of pods, from device plugins and DRA drivers."""
