"""The API server: storage on the etcd protocol, a watch cache, admission, and the gRPC and HTTP APIs."""
