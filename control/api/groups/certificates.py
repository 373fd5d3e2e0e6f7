"""The kinds of certificates.k8s.io/v1."""

from knarr.control.api.groups.group import Group

GROUP = Group("certificates.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "CertificateSigningRequest",
        "certificatesigningrequests",
        short_names="csr",
        namespaced=False,
        subresources="status approval",
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.certificates:validate_request",
        update_validation="knarr.control.api.validation.certificates:validate_request_update",
        status_is_checked=True,
        on_update="knarr.control.apiserver.admission.strategy:update_certificate_request",
        fields="knarr.control.api.selectable:CERTIFICATE_REQUEST",
        columns="NAME|AGE|SIGNERNAME=spec.signerName or <none>|REQUESTOR=spec.username|REQUESTEDDURATION|CONDITION",
        cells="knarr.control.api.printers.certificates:request_cells",
    ),
)
