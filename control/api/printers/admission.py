"""Table cells of ``admissionregistration.k8s.io``."""

from typing import Any

from control.api.printers.common import UNSET


def policy_cells(policy: Any, now_s: float) -> dict[str, str]:
    """The cells of an admission policy."""
    kind = policy.spec.paramKind
    return {"PARAMKIND": f"{kind.apiVersion}/{kind.kind}" if kind.kind else UNSET}


def binding_cells(binding: Any, now_s: float) -> dict[str, str]:
    """The cells of the binding of an admission policy."""
    reference = binding.spec.paramRef
    return {"PARAMREF": f"{reference.namespace}/{reference.name}".lstrip("/") if reference.name else UNSET}
