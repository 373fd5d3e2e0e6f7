"""The kubelet's APIs: gRPC for knarr's API server, and HTTP for that of Kubernetes, metrics-server and Prometheus."""
