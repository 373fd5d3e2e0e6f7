"""The supervisor: one small process per host that starts the cluster's components, and restarts those that die."""
