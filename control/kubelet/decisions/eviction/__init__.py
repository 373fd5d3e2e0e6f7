"""Node-pressure eviction: when to evict, and which pod first."""
