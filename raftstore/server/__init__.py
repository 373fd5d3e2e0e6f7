"""The gRPC and HTTP servers that implement etcd's v3 API."""
