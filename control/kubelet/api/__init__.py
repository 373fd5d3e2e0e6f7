"""The kubelet's APIs. knarr's API server uses gRPC, while Kubernetes, metrics-server and Prometheus use HTTP."""
