"""Rules for binding and attaching persistent volumes, shared by scheduler, controllers and kubelet."""
