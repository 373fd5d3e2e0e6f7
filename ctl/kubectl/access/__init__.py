"""Commands for the kubeconfig, identities and permissions."""
