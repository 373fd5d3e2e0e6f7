"""The garbage collectors of dependents and of pods."""
