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
    GROUP.kind(
        "ClusterTrustBundle",
        "clustertrustbundles",
        namespaced=False,
        names="knarr.control.api.checks.names:path_segment",
        validation="knarr.control.api.validation.trust_bundles:validate_bundle",
        update_validation="knarr.control.api.validation.trust_bundles:validate_bundle_update",
        fields="knarr.control.api.selectable:TRUST_BUNDLE",
        columns="NAME|SIGNERNAME=spec.signerName or <none>",
    ),
    GROUP.kind(
        "PodCertificateRequest",
        "podcertificaterequests",
        namespaced=True,
        subresources="status",
        defaults="knarr.control.api.defaults:default_pod_certificate_request",
        validation="knarr.control.api.validation.pod_certificates:validate_request",
        update_validation="knarr.control.api.validation.pod_certificates:validate_request_update",
        status_validation="knarr.control.api.validation.pod_certificates:validate_answer",
        on_status="knarr.control.apiserver.admission.strategy:keep_metadata",
        fields="knarr.control.api.selectable:POD_CERTIFICATE_REQUEST",
        columns=(
            "NAME|PODNAME=spec.podName|SERVICEACCOUNTNAME=spec.serviceAccountName|NODENAME=spec.nodeName"
            "|SIGNERNAME=spec.signerName|STATE|+UNVERIFIEDUSERANNOTATIONS=spec.unverifiedUserAnnotations"
        ),
        cells="knarr.control.api.printers.certificates:pod_request_cells",
    ),
)
