"""The controllers of certificates, bootstrap tokens and default service accounts."""
