"""The next actions for a pod, and their translation to CRI."""
