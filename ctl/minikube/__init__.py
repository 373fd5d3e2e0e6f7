"""minikube's most common commands, as a thin layer over a named cluster."""
