"""The controllers that keep pods running: ReplicaSet, Deployment, DaemonSet, StatefulSet and disruption budgets."""
