"""Choose between knarr's control plane and upstream Kubernetes for a new cluster, downloading binaries if needed."""

import os
import re
import subprocess
from collections.abc import Callable

from knarr.containers.kind import REAL_KIND
from knarr.ctl.kind.translate import Plan, to_switches
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.upstream.binaries import NEWEST, OLDEST, Binaries, Version
from knarr.installation.release import KUBERNETES_MINOR
lazy from knarr.ctl.local.upstream.download import nearest_version, resolve_binaries

KUBERNETES_VARIABLE = "KNARR_KIND_KUBERNETES"
LAST_REMOVALS = (1, 25)
"""The last version of Kubernetes that removed APIs which many manifests used."""

Report = Callable[[str], None]


def choose_control_plane(plan: Plan, info: Report, warn: Report) -> list[str]:
    """Choose the control plane, tell the user, and return the matching ``ctl up`` flags. Raises CtlError.

    Call this in the host's network namespace, because it may download Kubernetes.
    """
    chosen = os.environ.get(KUBERNETES_VARIABLE, "")
    reason = f"the image {plan.image}" if plan.image else plan.kubernetes_key
    if chosen:
        reason = f"${KUBERNETES_VARIABLE}"
    if not reason:
        info(" • Control plane: knarr's own (a node image with a version selects that of Kubernetes)")
        return []
    requested = Version.parse(plan.version)
    is_unsupported = requested is not None and not OLDEST <= requested[:2] <= NEWEST
    has_version = requested is not None and not is_unsupported
    if requested is not None and not LAST_REMOVALS <= requested[:2] <= NEWEST:
        plan.breaking.append(f"image {plan.image}: the cluster lacks some APIs of Kubernetes {plan.version}")
    try:
        binaries = resolve_binaries(chosen or (plan.version if has_version else nearest_version(requested)))
    except CtlError as err:
        if not is_unsupported or chosen or plan.kubernetes_key:
            remedy = f"{KUBERNETES_VARIABLE} takes the values of --kubernetes, and overrides the node image."
            raise CtlError(f"{reason} needs Kubernetes' own control plane: {err}\n{remedy}\n{REAL_KIND}") from err
        cause = str(err).partition("\n")[0]
        warn(_substitution(plan, f"knarr's own control plane, with the API of {KUBERNETES_MINOR} ({cause})"))
        return []
    if is_unsupported:
        warn(_substitution(plan, f"Kubernetes {binaries.version}"))
    info(f" • Control plane: Kubernetes {binaries.version}, because of {reason}")
    gates = plan.feature_gates
    if gates and requested is not None and requested[:2] != binaries.version[:2]:
        gates = _keep_known_gates(gates, binaries, warn)
    gate_flags = [f"--feature-gates={to_switches('featureGates', gates)}"] if gates else []
    return [f"--kubernetes={binaries.directory}", *gate_flags]


def _substitution(plan: Plan, running: str) -> str:
    supported = "{}.{} to {}.{}".format(*OLDEST, *NEWEST)
    return (
        f"the image {plan.image} requests Kubernetes {plan.version}, but knarr's nodes support {supported}: "
        f"the cluster runs {running}"
    )


def _keep_known_gates(gates: dict[str, bool], binaries: Binaries, warn: Report) -> dict[str, bool]:
    """Drop the feature gates that this Kubernetes version has removed or locked, which would stop it from starting."""
    usage = subprocess.run([binaries.directory / "kube-apiserver", "--help"], capture_output=True, check=False).stdout
    known = set(re.findall(r"(\w+)=true\|false", usage.decode(errors="replace")))
    for name in sorted(gates.keys() - known):
        warn(f"featureGates: {name} is ignored, because it cannot be changed in Kubernetes {binaries.version}")
    return {name: is_enabled for name, is_enabled in gates.items() if name in known}
