"""The controllers for devices: ResourceClaims, and the RuntimeClass for NVIDIA's GPUs."""
