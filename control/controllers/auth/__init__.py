"""The controllers for certificates, bootstrap tokens and default service accounts."""
