"""Checks certificate policy constraints (RFC 5280 §6.1), for a verifier that accepts any policy.

Policies matter only if a CA requires an explicit one. The result depends only on the last level of the RFC's policy
tree, so the earlier levels are not stored. This module is pure (it does no I/O).
"""

from collections.abc import Sequence

from knarr.rpc.x509.certificate import Certificate

ANY = "2.5.29.32.0"


def are_policies_valid(chain: Sequence[Certificate]) -> bool:
    """Return whether a leaf-to-root chain satisfies its policy constraints, ignoring the root's."""
    if len(chain) == 1:
        return True
    leaf, *intermediates = chain[:-1]
    until_explicit = until_no_mapping = until_no_any = len(chain)  # each counts certificates
    expected = {ANY}
    for ca in reversed(intermediates):
        is_self_issued = ca.issuer == ca.subject
        valid = _match(ca, expected, allows_any=until_no_any > 0 or is_self_issued)
        if any(ANY in mapping for mapping in ca.policy_mappings):
            return False
        expected = valid - {source for source, _ in ca.policy_mappings}
        if until_no_mapping > 0:
            expected |= {target for source, target in ca.policy_mappings if valid & {source, ANY}}
        step = 0 if is_self_issued else 1
        until_explicit = _limit(until_explicit - step, ca.require_explicit_policy)
        until_no_mapping = _limit(until_no_mapping - step, ca.inhibit_policy_mapping)
        until_no_any = _limit(until_no_any - step, ca.inhibit_any_policy)
    is_required = until_explicit <= 1 or leaf.require_explicit_policy == 0
    return not is_required or bool(_match(leaf, expected, allows_any=until_no_any > 0))


def _match(certificate: Certificate, expected: set[str], allows_any: bool) -> set[str]:
    valid = {policy for policy in certificate.policies - {ANY} if expected & {policy, ANY}}
    return valid | expected if allows_any and ANY in certificate.policies else valid


def _limit(count: int, constraint: int | None) -> int:
    return count if constraint is None else min(count, constraint)
