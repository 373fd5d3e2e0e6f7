"""The volumes of pods on this node's disk."""
