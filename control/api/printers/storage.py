"""Table cells of ``storage.k8s.io``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import UNSET

if TYPE_CHECKING:
    from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, StorageClass

DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"


def storage_class_cells(class_: StorageClass, now_s: float) -> dict[str, str]:
    """Compute the NAME column for a StorageClass, adding "(default)" to the default class."""
    is_default = class_.metadata.annotations.get(DEFAULT_CLASS) == "true"
    return {"NAME": class_.metadata.name + (" (default)" if is_default else "")}


def driver_cells(driver: CSIDriver, now_s: float) -> dict[str, str]:
    """Compute the TOKENREQUESTS column for a CSIDriver."""
    requests = driver.spec.tokenRequests
    return {"TOKENREQUESTS": ",".join(request.audience for request in requests) if requests else UNSET}
