"""The names of the admission plugins, which are kube-apiserver's, and which of them a server runs."""

NAMESPACE_LIFECYCLE, LIMIT_RANGER, SERVICE_ACCOUNT = "NamespaceLifecycle", "LimitRanger", "ServiceAccount"
NODE_RESTRICTION, TAINT_NODES, POD_SECURITY = "NodeRestriction", "TaintNodesByCondition", "PodSecurity"
PRIORITY, TOLERATIONS, RUNTIME_CLASS = "Priority", "DefaultTolerationSeconds", "RuntimeClass"
STORAGE_CLASS, INGRESS_CLASS, TOPOLOGY_LABELS = "DefaultStorageClass", "DefaultIngressClass", "PodTopologyLabels"
STORAGE_PROTECTION, CLAIM_RESIZE = "StorageObjectInUseProtection", "PersistentVolumeClaimResize"
MUTATING_POLICY, MUTATING_WEBHOOK = "MutatingAdmissionPolicy", "MutatingAdmissionWebhook"
VALIDATING_POLICY, VALIDATING_WEBHOOK = "ValidatingAdmissionPolicy", "ValidatingAdmissionWebhook"
RESOURCE_QUOTA = "ResourceQuota"
CSR_APPROVAL, CSR_SIGNING, CSR_SUBJECT = "CertificateApproval", "CertificateSigning", "CertificateSubjectRestriction"
POD_RESIZE, NODE_FEATURES = "PodResizeValidator", "NodeDeclaredFeatureValidator"
OWNER_PERMISSIONS, NAMESPACE_EXISTS = "OwnerReferencesPermissionEnforcement", "NamespaceExists"
ALWAYS_PULL, EXTERNAL_IPS, NODE_SELECTOR = "AlwaysPullImages", "DenyServiceExternalIPs", "PodNodeSelector"
EXTENDED_RESOURCES, ANTI_AFFINITY = "ExtendedResourceToleration", "LimitPodHardAntiAffinityTopology"
UNSUPPORTED_SETTINGS = "UnsupportedSettings"
"""knarr's own plugin. It warns about, or refuses, the settings that a knarr cluster would not carry out."""

KUBERNETES_DEFAULT = frozenset(
    {
        *(NAMESPACE_LIFECYCLE, LIMIT_RANGER, SERVICE_ACCOUNT, TAINT_NODES, POD_SECURITY, PRIORITY),
        *(TOLERATIONS, RUNTIME_CLASS, STORAGE_CLASS, INGRESS_CLASS, TOPOLOGY_LABELS, STORAGE_PROTECTION, CLAIM_RESIZE),
        *(MUTATING_POLICY, MUTATING_WEBHOOK, VALIDATING_POLICY, VALIDATING_WEBHOOK, RESOURCE_QUOTA),
        *(CSR_APPROVAL, CSR_SIGNING, CSR_SUBJECT, POD_RESIZE, NODE_FEATURES),
    }
)
"""The plugins that kube-apiserver enables without flags."""
IN_CLUSTER = (KUBERNETES_DEFAULT - {TAINT_NODES, POD_RESIZE, NODE_FEATURES}) | {NODE_RESTRICTION, UNSUPPORTED_SETTINGS}
"""The plugins of a knarr cluster, whose nodes are ready when they register, and report an infeasible resize."""
IMPLEMENTED = KUBERNETES_DEFAULT.union(
    IN_CLUSTER,
    (OWNER_PERMISSIONS, NAMESPACE_EXISTS, ALWAYS_PULL, EXTERNAL_IPS, NODE_SELECTOR, EXTENDED_RESOURCES, ANTI_AFFINITY),
)
