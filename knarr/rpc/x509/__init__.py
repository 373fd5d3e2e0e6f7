"""Verifies X.509 certificates as Go's crypto/x509 does, so that certificates made for Kubernetes work unchanged.

No library's verifier has the same rules. OpenSSL rejects a certificate with the same name as its CA, tries only one of
several CAs with the same name, and accepts SHA-1. ``cryptography`` enforces the stricter web PKI profile and rejects
encodings that Go accepts, so it is used only to check signatures.

``chains`` implements the rules. ``client_context`` applies them in clients, and ``client_certificates`` in servers.
"""
