"""The ResourceClaim controller, for dynamic resource allocation."""
