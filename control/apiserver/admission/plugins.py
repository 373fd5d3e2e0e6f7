"""The names of the admission plugins, as in kube-apiserver, and the default sets of enabled plugins."""

NAMESPACE_LIFECYCLE = "NamespaceLifecycle"
LIMIT_RANGER = "LimitRanger"
SERVICE_ACCOUNT = "ServiceAccount"
NODE_RESTRICTION = "NodeRestriction"
TAINT_NODES = "TaintNodesByCondition"
POD_SECURITY = "PodSecurity"
PRIORITY = "Priority"
TOLERATIONS = "DefaultTolerationSeconds"
RUNTIME_CLASS = "RuntimeClass"
STORAGE_CLASS = "DefaultStorageClass"
INGRESS_CLASS = "DefaultIngressClass"
TOPOLOGY_LABELS = "PodTopologyLabels"
STORAGE_PROTECTION = "StorageObjectInUseProtection"
CLAIM_RESIZE = "PersistentVolumeClaimResize"
MUTATING_POLICY = "MutatingAdmissionPolicy"
MUTATING_WEBHOOK = "MutatingAdmissionWebhook"
VALIDATING_POLICY = "ValidatingAdmissionPolicy"
VALIDATING_WEBHOOK = "ValidatingAdmissionWebhook"
RESOURCE_QUOTA = "ResourceQuota"
CSR_APPROVAL = "CertificateApproval"
CSR_SIGNING = "CertificateSigning"
CSR_SUBJECT = "CertificateSubjectRestriction"
BUNDLE_ATTEST = "ClusterTrustBundleAttest"
POD_RESIZE = "PodResizeValidator"
NODE_FEATURES = "NodeDeclaredFeatureValidator"
OWNER_PERMISSIONS = "OwnerReferencesPermissionEnforcement"
NAMESPACE_EXISTS = "NamespaceExists"
ALWAYS_PULL = "AlwaysPullImages"
EXTERNAL_IPS = "DenyServiceExternalIPs"
NODE_SELECTOR = "PodNodeSelector"
EXTENDED_RESOURCES = "ExtendedResourceToleration"
ANTI_AFFINITY = "LimitPodHardAntiAffinityTopology"
UNSUPPORTED_SETTINGS = "UnsupportedSettings"
"""The name of knarr's admission plugin that warns about or rejects unsupported settings."""

KUBERNETES_DEFAULT = frozenset(
    {
        *(NAMESPACE_LIFECYCLE, LIMIT_RANGER, SERVICE_ACCOUNT, TAINT_NODES, POD_SECURITY, PRIORITY),
        *(TOLERATIONS, RUNTIME_CLASS, STORAGE_CLASS, INGRESS_CLASS, TOPOLOGY_LABELS, STORAGE_PROTECTION, CLAIM_RESIZE),
        *(MUTATING_POLICY, MUTATING_WEBHOOK, VALIDATING_POLICY, VALIDATING_WEBHOOK, RESOURCE_QUOTA),
        *(CSR_APPROVAL, CSR_SIGNING, CSR_SUBJECT, BUNDLE_ATTEST, POD_RESIZE, NODE_FEATURES),
    }
)
"""The plugins that kube-apiserver enables without flags."""
# knarr's nodes are ready when they register, and report an infeasible resize themselves.
IN_CLUSTER = (KUBERNETES_DEFAULT - {TAINT_NODES, POD_RESIZE, NODE_FEATURES}) | {NODE_RESTRICTION, UNSUPPORTED_SETTINGS}
"""The admission plugins that are enabled in a knarr cluster."""
IMPLEMENTED = KUBERNETES_DEFAULT.union(
    IN_CLUSTER,
    (OWNER_PERMISSIONS, NAMESPACE_EXISTS, ALWAYS_PULL, EXTERNAL_IPS, NODE_SELECTOR, EXTENDED_RESOURCES, ANTI_AFFINITY),
)
