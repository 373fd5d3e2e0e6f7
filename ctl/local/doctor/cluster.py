"""Checks of the cluster in the state directory, if it is up. This module is pure (it does no I/O)."""

from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, error, ok, warning
from knarr.ctl.local.state.layout import ETCD, ETCD_CA

DAY_S = 86400
RUNTIME = "cri_runtime"
RENEWED_BEFORE_S = 30 * DAY_S
"""How long before a certificate's expiry the supervisor and ``ctl up`` renew it."""


def components(facts: Facts) -> Iterator[Finding]:
    """Check that all components are healthy. It is also fine if the cluster is down, or only its runtimes run."""
    states = facts.components
    if all(state == "Stopped" for name, state in states.items() if not name.startswith(RUNTIME)):
        states = {name: state for name, state in states.items() if state != "Stopped"}
    unhealthy = {name: state for name, state in states.items() if state != "Healthy"}
    if not states:
        yield ok("no cluster is up here")
    elif not unhealthy:
        yield ok("all running components are healthy")
    for name, state in unhealthy.items():
        message = f"the {name} is not running" if state == "Stopped" else f"the {name} is running but unhealthy"
        # 'ctl up' alone would only wait for a component that is already running.
        command = f"{facts.ctl} down && {facts.ctl} up" if "Unhealthy" in unhealthy.values() else f"{facts.ctl} up"
        yield error(message, f"look for the cause in {facts.logs / name}.log, and then run: {command}")


def kubernetes(facts: Facts) -> Iterator[Finding]:
    """Check that the Kubernetes binaries selected with ``--kubernetes`` are still usable."""
    if facts.kubernetes is None:
        yield ok("this host runs none of Kubernetes' own programs")
        return
    is_usable, detail = facts.kubernetes
    remedy = f"restore the programs, or run: {facts.ctl} down && {facts.ctl} up --kubernetes VERSION"
    yield ok(f"the control plane is {detail}") if is_usable else error(detail, remedy)


def store(facts: Facts) -> Iterator[Finding]:
    """Check that the external etcd responds, if the cluster uses one."""
    if facts.etcd is None:
        yield ok("the cluster uses the built-in store")
        return
    is_usable, detail = facts.etcd
    yield ok(f"the store is {detail}") if is_usable else error(detail, "start or repair that etcd cluster")


def runtime(facts: Facts) -> Iterator[Finding]:
    """Check that the external container runtime can run pods, if the node uses one."""
    if facts.foreign_runtime is None:
        yield ok("the node uses the built-in runtime")
        return
    is_usable, detail = facts.foreign_runtime
    yield ok(f"the node's runtime is {detail}") if is_usable else error(detail, "start or repair that runtime")


def keys(facts: Facts) -> Iterator[Finding]:
    """Check that other users cannot access the cluster's private keys."""
    if not facts.exposed_keys:
        yield ok("the cluster's keys are not accessible to other users")
        return
    remedy = (
        f"if the keys may have been copied, replace them with '{facts.ctl} recover --new-keys'. "
        f"Otherwise, run: {facts.ctl} up"
    )
    yield warning(f"other users may read or change {', '.join(map(str, facts.exposed_keys))}", remedy)


def certificates(facts: Facts) -> Iterator[Finding]:
    """Check that no certificate has expired or is about to expire."""
    left_s = {certificate.name: certificate.not_after_s - facts.now_s for certificate in facts.certificates}
    expiring = {name: left for name, left in left_s.items() if left < RENEWED_BEFORE_S}
    if external := [name for name in (ETCD, ETCD_CA) if expiring.pop(name, None) is not None]:
        remedy = f"{facts.ctl} up --store-ca FILE --store-certificate FILE --store-key FILE, with new ones"
        yield warning(
            f"certificates for etcd expire within {RENEWED_BEFORE_S // DAY_S} days: {', '.join(external)}", remedy
        )
    if not expiring:
        yield ok(f"no certificate expires within {RENEWED_BEFORE_S // DAY_S} days")
        return
    names = ", ".join(sorted(expiring))
    if min(expiring.values()) <= 0:
        yield error(f"some of these certificates have expired: {names}", f"{facts.ctl} up")
    else:
        yield warning(f"certificates expire in {min(expiring.values()) // DAY_S:.0f} days: {names}", f"{facts.ctl} up")


def local_ca(facts: Facts) -> Iterator[Finding]:
    """Check whether the CA for local HTTPS URLs is outdated."""
    if facts.outdated_local_ca:
        yield warning(facts.outdated_local_ca, f"{facts.ctl} trust")
    elif facts.outdated_local_ca is not None:
        yield ok("the local CA is up to date")


def renewal(facts: Facts) -> Iterator[Finding]:
    """Check that certificate renewal works, and that each running component serves its current certificate."""
    if facts.renewal_failure:
        yield error(f"certificates cannot be renewed: {facts.renewal_failure}", f"fix the cause, then {facts.ctl} up")
    for name, problem in facts.served_certificates.items():
        yield error(f"{name}: {problem}", f"{facts.ctl} up")
    if not (facts.renewal_failure or facts.served_certificates):
        yield ok("no renewal has failed, and running components serve their current certificates")
