"""Table cells of ``storage.k8s.io``."""

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import UNSET

if TYPE_CHECKING:
    from knarr.protos.k8s.storage_v1_pb2 import CSIDriver


def driver_cells(driver: CSIDriver, now_s: float) -> dict[str, str]:
    """Compute the TOKENREQUESTS column for a CSIDriver."""
    requests = driver.spec.tokenRequests
    return {"TOKENREQUESTS": ",".join(request.audience for request in requests) if requests else UNSET}
