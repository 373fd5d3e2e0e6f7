"""The garbage collectors for dependent objects and for pods."""
