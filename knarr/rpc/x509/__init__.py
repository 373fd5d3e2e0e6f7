"""Verifies X.509 certificates by the rules of Go's crypto/x509, for which users' certificates are made.

No library's verifier has these rules. OpenSSL's rejects a certificate that has the name of its CA, tries only one of
several CAs with the same name, and accepts SHA-1. That of ``cryptography`` implements the stricter profile of the web,
and its parser refuses encodings that Go reads. So ``cryptography`` verifies only the signatures.

``chains`` has the rules. ``client_context`` and ``client_certificates`` apply them to the two ends of a connection.
"""
