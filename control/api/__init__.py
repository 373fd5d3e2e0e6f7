"""The Kubernetes object model: kinds, serialization, defaults and validation."""
