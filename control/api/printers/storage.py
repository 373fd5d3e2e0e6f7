"""Table cells of ``storage.k8s.io``."""

from typing import Any

from control.api.printers.common import UNSET

DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"


def storage_class_cells(class_: Any, now_s: float) -> dict[str, str]:
    """The cells of a storage class."""
    is_default = class_.metadata.annotations.get(DEFAULT_CLASS) == "true"
    return {"NAME": class_.metadata.name + (" (default)" if is_default else "")}


def driver_cells(driver: Any, now_s: float) -> dict[str, str]:
    """The cells of a CSIDriver."""
    requests = driver.spec.tokenRequests
    return {"TOKENREQUESTS": ",".join(request.audience for request in requests) if requests else UNSET}
