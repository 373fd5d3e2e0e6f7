"""The API verbs for objects of every kind, independent of gRPC and HTTP."""
