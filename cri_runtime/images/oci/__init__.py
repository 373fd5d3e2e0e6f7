"""The OCI image format: digests, references, manifests and platforms."""
