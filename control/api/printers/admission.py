"""Table cells of ``admissionregistration.k8s.io``."""

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import UNSET, selector

if TYPE_CHECKING:
    from knarr.protos.k8s.admissionregistration_v1_pb2 import (
        MutatingAdmissionPolicy,
        MutatingAdmissionPolicyBinding,
        ValidatingAdmissionPolicy,
        ValidatingAdmissionPolicyBinding,
    )


def policy_cells(policy: ValidatingAdmissionPolicy | MutatingAdmissionPolicy, now_s: float) -> dict[str, str]:
    """Compute the PARAMKIND column for an admission policy."""
    kind = policy.spec.paramKind
    return {"PARAMKIND": f"{kind.apiVersion}/{kind.kind}" if kind.kind else UNSET}


def binding_cells(
    binding: ValidatingAdmissionPolicyBinding | MutatingAdmissionPolicyBinding, now_s: float
) -> dict[str, str]:
    """Compute the PARAMREF column for an admission policy binding."""
    reference = binding.spec.paramRef
    if reference.name:
        return {"PARAMREF": f"{reference.namespace or '*'}/{reference.name}"}
    return {"PARAMREF": selector(reference.selector) if reference.HasField("selector") else UNSET}
