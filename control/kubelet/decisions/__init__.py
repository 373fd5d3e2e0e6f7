"""What a pod needs next, and its translation to CRI."""
