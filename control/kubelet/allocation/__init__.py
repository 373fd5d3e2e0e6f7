"""What a pod gets for itself alone: devices and user ids."""
