"""A replacement for the kube-apiserver binary in test suites that use controller-runtime's envtest."""
