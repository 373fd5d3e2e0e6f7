"""Checks that clients would accept a TLS certificate for a hostname. Its issuer is not checked.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence
from shlex import quote

lazy from cryptography import x509

from knarr.control.api.networking.hostnames import patterns_of
from knarr.control.api.networking.ingress import certificate_problem
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.formatting import Step, flag_for, join_names
from knarr.protos.k8s.core_v1_pb2 import Secret


def check(checks: Checklist, secrets: Sequence[Secret], hosts: Sequence[str], cluster: ClusterView) -> None:
    """Check that the TLS Secrets cover every host, and that their certificates are currently valid."""
    usable = [secret for secret in secrets if not certificate_problem(secret)]
    names = list[str]()
    if not usable:
        return
    checks.checked.append("certificate")
    for secret in usable:
        certificate = x509.load_pem_x509_certificate(secret.data["tls.crt"])
        name = secret.metadata.name
        steps = [store_certificate(secret.metadata.namespace, name, replace=True)]
        start = certificate.not_valid_before_utc
        end = certificate.not_valid_after_utc
        if end.timestamp() < cluster.now:
            text = f"has a certificate that expired on {end:%F at %H:%M} UTC, in Secret {name}"
            checks.issues.append(Issue(text, steps))
        elif start.timestamp() > cluster.now:
            text = f"has a certificate that is not valid until {start:%F %H:%M} UTC, in Secret {name}"
            checks.issues.append(Issue(text, steps))
        try:
            extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            names += [host.lower() for host in extension.get_values_for_type(x509.DNSName)]
        except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension:
            continue
    covered = set(names)
    uncovered = [host for host in hosts if host and covered.isdisjoint(patterns_of(host.lower()))]
    if uncovered:  # the last Secret is the one that is named
        actual = f"is for {join_names(names)}" if names else "has no DNS name in subjectAltName, which browsers require"
        text = f"has no certificate for {join_names(uncovered)}: the one in Secret {name} {actual}"
        checks.issues.append(Issue(text, steps))


def store_certificate(namespace: str, name: str, replace: bool) -> Step:
    """Suggest a command that creates or replaces a TLS Secret."""
    command = f"ctl create secret tls {quote(name)}{flag_for(namespace)} --cert=tls.crt --key=tls.key"
    suffix = " --dry-run=client -o yaml | ctl replace --force -f -" if replace else ""
    return command + suffix, "store the certificate and its key"
