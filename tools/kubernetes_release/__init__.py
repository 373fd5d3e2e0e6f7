"""Compare knarr with the sources of a Kubernetes release. See docs/internals/kubernetes-release.md."""
