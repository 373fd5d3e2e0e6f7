"""The kubelet's decisions: the next actions for a pod and their translation to CRI, admission and eviction."""
