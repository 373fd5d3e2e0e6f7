"""The verbs for objects of every kind. They know no gRPC and no HTTP."""
