"""Tables of the API fields that knarr supports. Each line has the form ``group.Message: field field ...``."""

from collections.abc import Iterator

KUBELET = """
certificates.ClusterTrustBundleSpec: trustBundle
core.AppArmorProfile: type localhostProfile
core.CSIPersistentVolumeSource: driver volumeHandle readOnly fsType volumeAttributes nodeStageSecretRef
core.CSIPersistentVolumeSource: nodePublishSecretRef nodeExpandSecretRef
core.CSIVolumeSource: driver readOnly fsType volumeAttributes nodePublishSecretRef
core.Capabilities: add drop
core.ClusterTrustBundleProjection: name signerName labelSelector optional path
core.ConfigMap: data binaryData
core.ConfigMapEnvSource: localObjectReference optional
core.ConfigMapKeySelector: localObjectReference key optional
core.ConfigMapProjection: localObjectReference items optional
core.ConfigMapVolumeSource: localObjectReference items defaultMode optional
core.Container: name image command args workingDir ports envFrom env resources resizePolicy restartPolicy
core.Container: volumeMounts livenessProbe readinessProbe startupProbe lifecycle
core.Container: terminationMessagePath terminationMessagePolicy imagePullPolicy securityContext stdin stdinOnce tty
core.ContainerPort: name hostPort containerPort protocol hostIP
core.ContainerResizePolicy: resourceName restartPolicy
core.DownwardAPIProjection: items
core.DownwardAPIVolumeFile: path fieldRef resourceFieldRef mode
core.DownwardAPIVolumeSource: items defaultMode
core.EmptyDirVolumeSource: medium sizeLimit
core.EnvFromSource: prefix configMapRef secretRef
core.EnvVar: name value valueFrom
core.EnvVarSource: fieldRef resourceFieldRef configMapKeyRef secretKeyRef fileKeyRef
core.EphemeralContainer: ephemeralContainerCommon targetContainerName
core.EphemeralContainerCommon: name image command args workingDir envFrom env volumeMounts terminationMessagePath
core.EphemeralContainerCommon: terminationMessagePolicy imagePullPolicy securityContext stdin stdinOnce tty
core.ExecAction: command
core.FileKeySelector: volumeName path key optional
core.GRPCAction: port service
core.HTTPGetAction: path port host scheme httpHeaders
core.HTTPHeader: name value
core.HostAlias: ip hostnames
core.HostPathVolumeSource: path type
core.ImageVolumeSource: reference pullPolicy
core.KeyToPath: key path mode
core.Lifecycle: postStart preStop stopSignal
core.LifecycleHandler: exec httpGet sleep
core.LocalObjectReference: name
core.LocalVolumeSource: path
core.NFSVolumeSource: server path readOnly
core.NodeSpec: podCIDR podCIDRs
core.ObjectFieldSelector: fieldPath
core.PersistentVolumeClaimVolumeSource: readOnly
core.PersistentVolumeSource: hostPath nfs local csi
core.PersistentVolumeSpec: capacity persistentVolumeSource accessModes claimRef persistentVolumeReclaimPolicy
core.PersistentVolumeSpec: storageClassName mountOptions nodeAffinity
core.PodDNSConfig: nameservers searches options
core.PodDNSConfigOption: name value
core.PodOS: name
core.PodReadinessGate: conditionType
core.PodSecurityContext: runAsUser runAsGroup runAsNonRoot supplementalGroups supplementalGroupsPolicy fsGroup sysctls
core.PodSecurityContext: fsGroupChangePolicy seccompProfile appArmorProfile
core.PodSpec: volumes initContainers containers ephemeralContainers restartPolicy terminationGracePeriodSeconds
core.PodSpec: activeDeadlineSeconds dnsPolicy serviceAccountName nodeName hostNetwork hostPID hostIPC
core.PodSpec: shareProcessNamespace securityContext imagePullSecrets hostname subdomain hostAliases dnsConfig
core.PodSpec: readinessGates runtimeClassName enableServiceLinks setHostnameAsFQDN os hostUsers resources
core.PodSpec: hostnameOverride
core.Probe: handler initialDelaySeconds timeoutSeconds periodSeconds successThreshold failureThreshold
core.Probe: terminationGracePeriodSeconds
core.ProbeHandler: exec httpGet tcpSocket grpc
core.PodCertificateProjection: signerName keyType maxExpirationSeconds credentialBundlePath keyPath
core.PodCertificateProjection: certificateChainPath userAnnotations
core.ProjectedVolumeSource: sources defaultMode
core.ResourceClaim: name request
core.ResourceFieldSelector: containerName resource divisor
core.ResourceRequirements: limits requests claims
core.SeccompProfile: type localhostProfile
core.SecretEnvSource: localObjectReference optional
core.SecretKeySelector: localObjectReference key optional
core.SecretProjection: localObjectReference items optional
core.SecretReference: name namespace
core.SecretVolumeSource: secretName items defaultMode optional
core.SecurityContext: capabilities privileged runAsUser runAsGroup runAsNonRoot readOnlyRootFilesystem
core.SecurityContext: allowPrivilegeEscalation procMount seccompProfile appArmorProfile
core.ServiceAccountTokenProjection: audience expirationSeconds path
core.SleepAction: seconds
core.Sysctl: name value
core.TCPSocketAction: port host
core.Volume: name volumeSource
core.VolumeMount: name readOnly recursiveReadOnly mountPath subPath mountPropagation subPathExpr
core.VolumeNodeAffinity: required
core.VolumeProjection: secret downwardAPI configMap serviceAccountToken clusterTrustBundle podCertificate
core.VolumeResourceRequirements: requests
core.VolumeSource: hostPath emptyDir secret nfs persistentVolumeClaim downwardAPI configMap projected csi image
node.RuntimeClass: handler
storage.CSIDriverSpec: podInfoOnMount volumeLifecycleModes fsGroupPolicy tokenRequests requiresRepublish
storage.CSIDriverSpec: serviceAccountTokenInSecrets
storage.StorageClass: reclaimPolicy
storage.TokenRequest: audience expirationSeconds
"""

SCHEDULER = """
core.Affinity: nodeAffinity podAffinity podAntiAffinity
core.NodeAffinity: requiredDuringSchedulingIgnoredDuringExecution preferredDuringSchedulingIgnoredDuringExecution
core.NodeSpec: unschedulable taints
core.PodAffinity: requiredDuringSchedulingIgnoredDuringExecution preferredDuringSchedulingIgnoredDuringExecution
core.PodAffinityTerm: labelSelector namespaces topologyKey namespaceSelector
core.PodAntiAffinity: requiredDuringSchedulingIgnoredDuringExecution preferredDuringSchedulingIgnoredDuringExecution
core.PodSpec: nodeSelector affinity schedulerName tolerations priority preemptionPolicy topologySpreadConstraints
core.PodSpec: schedulingGates resourceClaims
core.PreferredSchedulingTerm: weight preference
core.Taint: key value effect
core.Toleration: key operator value effect
core.TopologySelectorLabelRequirement: key values
core.TopologySelectorTerm: matchLabelExpressions
core.TopologySpreadConstraint: maxSkew topologyKey whenUnsatisfiable labelSelector minDomains nodeAffinityPolicy
core.TopologySpreadConstraint: nodeTaintsPolicy matchLabelKeys
core.WeightedPodAffinityTerm: weight podAffinityTerm
resource.CELDeviceSelector: expression
resource.CapacityRequirements: requests
resource.Counter: value
resource.CounterSet: name counters
resource.Device: name attributes capacity consumesCounters nodeName nodeSelector taints
resource.DeviceAttribute: version versions
resource.DeviceCapacity: value
resource.DeviceClaim: requests constraints config
resource.DeviceClaimConfiguration: requests deviceConfiguration
resource.DeviceClassConfiguration: deviceConfiguration
resource.DeviceClassSpec: selectors config
resource.DeviceConstraint: requests matchAttribute distinctAttribute
resource.DeviceCounterConsumption: counterSet counters
resource.DeviceRequest: name exactly firstAvailable
resource.DeviceSelector: cel
resource.DeviceSubRequest: name deviceClassName selectors allocationMode count tolerations capacity
resource.DeviceTaint: key value effect
resource.DeviceTaintRuleSpec: deviceSelector taint
resource.DeviceTaintSelector: driver pool device
resource.DeviceToleration: key operator value effect
resource.ExactDeviceRequest: deviceClassName selectors allocationMode count adminAccess tolerations capacity
resource.ResourceClaimSpec: devices
resource.ResourcePool: name generation resourceSliceCount
resource.ResourceSliceSpec: driver pool nodeName nodeSelector devices perDeviceNodeSelection sharedCounters
storage.CSIDriverSpec: storageCapacity
storage.CSINodeDriver: name allocatable
storage.CSINodeSpec: drivers
storage.CSIStorageCapacity: nodeTopology storageClassName capacity maximumVolumeSize
storage.StorageClass: provisioner allowedTopologies
storage.VolumeNodeResources: count
"""

CONTROLLERS = """
apps.ControllerRevision: data revision
apps.DaemonSetSpec: selector template updateStrategy minReadySeconds revisionHistoryLimit
apps.DaemonSetUpdateStrategy: type rollingUpdate
apps.DeploymentSpec: replicas selector template strategy minReadySeconds revisionHistoryLimit paused
apps.DeploymentSpec: progressDeadlineSeconds
apps.DeploymentStrategy: type rollingUpdate
apps.ReplicaSetSpec: replicas minReadySeconds selector template
apps.RollingUpdateDaemonSet: maxUnavailable maxSurge
apps.RollingUpdateDeployment: maxUnavailable maxSurge
apps.RollingUpdateStatefulSetStrategy: partition maxUnavailable
apps.StatefulSetOrdinals: start
apps.StatefulSetPersistentVolumeClaimRetentionPolicy: whenDeleted whenScaled
apps.StatefulSetSpec: replicas selector template volumeClaimTemplates serviceName podManagementPolicy updateStrategy
apps.StatefulSetSpec: revisionHistoryLimit minReadySeconds persistentVolumeClaimRetentionPolicy ordinals
apps.StatefulSetUpdateStrategy: type rollingUpdate
autoscalingv2.ContainerResourceMetricSource: name target container
autoscalingv2.CrossVersionObjectReference: kind name apiVersion
autoscalingv2.ExternalMetricSource: metric target
autoscalingv2.HPAScalingPolicy: type value periodSeconds
autoscalingv2.HPAScalingRules: stabilizationWindowSeconds selectPolicy policies tolerance
autoscalingv2.HorizontalPodAutoscalerBehavior: scaleUp scaleDown
autoscalingv2.HorizontalPodAutoscalerSpec: scaleTargetRef minReplicas maxReplicas metrics behavior
autoscalingv2.MetricIdentifier: name selector
autoscalingv2.MetricSpec: type object pods resource containerResource external
autoscalingv2.MetricTarget: type value averageValue averageUtilization
autoscalingv2.ObjectMetricSource: describedObject target metric
autoscalingv2.PodsMetricSource: metric target
autoscalingv2.ResourceMetricSource: name target
batch.CronJobSpec: schedule timeZone startingDeadlineSeconds concurrencyPolicy suspend jobTemplate
batch.CronJobSpec: successfulJobsHistoryLimit failedJobsHistoryLimit
batch.JobSpec: parallelism completions activeDeadlineSeconds podFailurePolicy successPolicy backoffLimit
batch.JobSpec: backoffLimitPerIndex maxFailedIndexes selector template ttlSecondsAfterFinished completionMode suspend
batch.JobSpec: podReplacementPolicy managedBy
batch.PodFailurePolicy: rules
batch.PodFailurePolicyOnExitCodesRequirement: containerName operator values
batch.PodFailurePolicyOnPodConditionsPattern: type status
batch.PodFailurePolicyRule: action onExitCodes onPodConditions
batch.SuccessPolicy: rules
batch.SuccessPolicyRule: succeededIndexes succeededCount
certificates.CertificateSigningRequestSpec: request signerName expirationSeconds username groups
coordination.LeaseSpec: renewTime
core.EndpointAddress: ip hostname nodeName targetRef
core.EndpointPort: name port protocol appProtocol
core.EndpointSubset: addresses notReadyAddresses ports
core.Endpoints: subsets
core.EphemeralVolumeSource: volumeClaimTemplate
core.ObjectReference: kind namespace name uid
core.PodResourceClaim: name resourceClaimTemplateName
core.ReplicationControllerSpec: replicas minReadySeconds selector template
core.ServicePort: name protocol appProtocol port targetPort
core.ServiceSpec: loadBalancerIP ipFamilies loadBalancerClass trafficDistribution
core.Taint: timeAdded
core.Toleration: tolerationSeconds
core.VolumeSource: ephemeral
discovery.EndpointHints: forZones forNodes
discovery.EndpointPort: name protocol port appProtocol
discovery.EndpointSlice: addressType endpoints ports
meta.ObjectMeta: name namespace uid resourceVersion generation creationTimestamp deletionTimestamp
meta.ObjectMeta: deletionGracePeriodSeconds labels annotations ownerReferences finalizers
meta.OwnerReference: apiVersion kind name uid blockOwnerDeletion
policy.PodDisruptionBudgetSpec: minAvailable maxUnavailable
storage.VolumeAttachmentSource: persistentVolumeName
storage.VolumeAttachmentSpec: source nodeName
meta.GroupResource: group resource
storagemigration.StorageVersionMigrationSpec: resource
"""

PROXY = """
core.ClientIPConfig: timeoutSeconds
core.ServicePort: nodePort
core.ServiceSpec: ports selector clusterIP clusterIPs type externalIPs sessionAffinity loadBalancerSourceRanges
core.ServiceSpec: externalName externalTrafficPolicy healthCheckNodePort publishNotReadyAddresses sessionAffinityConfig
core.ServiceSpec: internalTrafficPolicy
core.SessionAffinityConfig: clientIP
discovery.Endpoint: addresses conditions hostname targetRef nodeName zone hints
discovery.EndpointConditions: ready serving terminating
discovery.ForNode: name
discovery.ForZone: name
networking.HTTPIngressPath: path pathType backend
networking.HTTPIngressRuleValue: paths
networking.IPBlock: cidr except
networking.IngressBackend: service
networking.IngressRule: host ingressRuleValue
networking.IngressRuleValue: http
networking.IngressServiceBackend: name port
networking.IngressSpec: defaultBackend tls rules
networking.IngressTLS: hosts secretName
networking.NetworkPolicyEgressRule: ports to
networking.NetworkPolicyIngressRule: ports from
networking.NetworkPolicyPeer: podSelector namespaceSelector ipBlock
networking.NetworkPolicyPort: protocol port endPort
networking.NetworkPolicySpec: podSelector ingress egress policyTypes
networking.ServiceBackendPort: name number
"""

API_SERVER = """
admissionregistration.ApplyConfiguration: expression
admissionregistration.AuditAnnotation: key valueExpression
admissionregistration.JSONPatch: expression
admissionregistration.MatchCondition: name expression
admissionregistration.MatchResources: resourceRules
admissionregistration.MutatingAdmissionPolicyBindingSpec: policyName paramRef matchResources
admissionregistration.MutatingAdmissionPolicySpec: paramKind matchConstraints variables mutations failurePolicy
admissionregistration.MutatingAdmissionPolicySpec: matchConditions reinvocationPolicy
admissionregistration.MutatingWebhook: name clientConfig rules failurePolicy matchPolicy sideEffects timeoutSeconds
admissionregistration.MutatingWebhook: admissionReviewVersions matchConditions reinvocationPolicy
admissionregistration.MutatingWebhookConfiguration: Webhooks
admissionregistration.Mutation: patchType applyConfiguration jsonPatch
admissionregistration.NamedRuleWithOperations: resourceNames ruleWithOperations
admissionregistration.ParamKind: apiVersion kind
admissionregistration.ParamRef: name namespace selector parameterNotFoundAction
admissionregistration.ServiceReference: namespace name path port
admissionregistration.ValidatingAdmissionPolicyBindingSpec: policyName paramRef matchResources validationActions
admissionregistration.ValidatingAdmissionPolicySpec: paramKind matchConstraints validations failurePolicy
admissionregistration.ValidatingAdmissionPolicySpec: auditAnnotations matchConditions variables
admissionregistration.ValidatingWebhook: name clientConfig rules failurePolicy matchPolicy sideEffects timeoutSeconds
admissionregistration.ValidatingWebhook: admissionReviewVersions matchConditions
admissionregistration.ValidatingWebhookConfiguration: Webhooks
admissionregistration.Validation: Expression message reason messageExpression
admissionregistration.Variable: Name Expression
admissionregistration.WebhookClientConfig: url service caBundle
apiextensions.CustomResourceColumnDefinition: format description
apiextensions.CustomResourceSubresourceScale: specReplicasPath statusReplicasPath labelSelectorPath
apiextensions.ServiceReference: namespace name path port
apiextensions.WebhookClientConfig: url service caBundle
apiextensions.WebhookConversion: clientConfig conversionReviewVersions
apiregistration.APIServiceSpec: service group version insecureSkipTLSVerify caBundle groupPriorityMinimum
apiregistration.APIServiceSpec: versionPriority
apiregistration.ServiceReference: namespace name port
authentication.BoundObjectReference: kind apiVersion name uid
authentication.TokenRequestSpec: audiences expirationSeconds boundObjectRef
authentication.TokenReviewSpec: token audiences
authorization.FieldSelectorAttributes: rawSelector requirements
authorization.NonResourceAttributes: path verb
authorization.ResourceAttributes: namespace verb group resource subresource name fieldSelector
authorization.SelfSubjectAccessReviewSpec: resourceAttributes nonResourceAttributes
authorization.SelfSubjectRulesReviewSpec: namespace
authorization.SubjectAccessReviewSpec: resourceAttributes nonResourceAttributes user groups
autoscaling.ScaleSpec: replicas
batch.JobSpec: manualSelector
certificates.CertificateSigningRequestSpec: uid extra
certificates.ClusterTrustBundleSpec: signerName
certificates.PodCertificateRequestSpec: signerName podName podUID serviceAccountName serviceAccountUID nodeName nodeUID
coordination.LeaseSpec: holderIdentity leaseDurationSeconds
core.Binding: target
core.NamespaceSpec: finalizers
core.PodSpec: automountServiceAccountToken
core.ServiceAccount: imagePullSecrets automountServiceAccountToken
core.ServiceSpec: ipFamilyPolicy allocateLoadBalancerNodePorts
flowcontrol.ExemptPriorityLevelConfiguration: nominalConcurrencyShares
flowcontrol.FlowDistinguisherMethod: type
flowcontrol.FlowSchemaSpec: priorityLevelConfiguration matchingPrecedence distinguisherMethod rules
flowcontrol.GroupSubject: name
flowcontrol.LimitResponse: type queuing
flowcontrol.LimitedPriorityLevelConfiguration: nominalConcurrencyShares limitResponse lendablePercent
flowcontrol.LimitedPriorityLevelConfiguration: borrowingLimitPercent
flowcontrol.NonResourcePolicyRule: verbs nonResourceURLs
flowcontrol.PolicyRulesWithSubjects: subjects resourceRules nonResourceRules
flowcontrol.PriorityLevelConfigurationReference: name
flowcontrol.PriorityLevelConfigurationSpec: type limited exempt
flowcontrol.QueuingConfiguration: queues handSize queueLengthLimit
flowcontrol.ResourcePolicyRule: verbs apiGroups resources clusterScope namespaces
flowcontrol.ServiceAccountSubject: namespace name
flowcontrol.Subject: kind user group serviceAccount
flowcontrol.UserSubject: name
meta.DeleteOptions: gracePeriodSeconds preconditions orphanDependents propagationPolicy dryRun
meta.FieldSelectorRequirement: key operator values
meta.ManagedFieldsEntry: manager operation apiVersion time subresource
meta.ObjectMeta: managedFields
meta.Preconditions: uid resourceVersion
networking.ServiceCIDRSpec: cidrs
node.Overhead: podFixed
node.RuntimeClass: overhead scheduling
node.Scheduling: nodeSelector tolerations
policy.Eviction: deleteOptions
policy.PodDisruptionBudgetSpec: unhealthyPodEvictionPolicy
rbac.AggregationRule: clusterRoleSelectors
rbac.ClusterRole: rules aggregationRule
rbac.ClusterRoleBinding: subjects roleRef
rbac.PolicyRule: verbs apiGroups resources resourceNames nonResourceURLs
rbac.Role: rules
rbac.RoleBinding: subjects roleRef
rbac.RoleRef: kind name
rbac.Subject: kind name namespace
storage.StorageClass: allowVolumeExpansion
meta.ObjectMeta: generateName
"""

SHARED_RULES = """
admissionregistration.MatchResources: namespaceSelector objectSelector excludeResourceRules matchPolicy
admissionregistration.MutatingWebhook: namespaceSelector objectSelector
admissionregistration.Rule: apiGroups apiVersions resources scope
admissionregistration.RuleWithOperations: operations rule
admissionregistration.ValidatingWebhook: namespaceSelector objectSelector
apiextensions.CustomResourceColumnDefinition: name type priority jsonPath
apiextensions.CustomResourceConversion: strategy webhook
apiextensions.CustomResourceDefinitionNames: plural singular shortNames kind listKind categories
apiextensions.CustomResourceDefinitionSpec: group names scope versions conversion
apiextensions.CustomResourceDefinitionVersion: name served storage deprecationWarning schema subresources
apiextensions.CustomResourceDefinitionVersion: additionalPrinterColumns
apiextensions.CustomResourceSubresources: scale
apiextensions.CustomResourceValidation: openAPIV3Schema
apiextensions.JSONSchemaProps: xKubernetesIntOrString
apiextensions.JSONSchemaProps: default xKubernetesPreserveUnknownFields xKubernetesEmbeddedResource xKubernetesMapType
apiextensions.JSONSchemaProps: xKubernetesValidations xKubernetesListMapKeys xKubernetesListType
apiextensions.ValidationRule: rule message messageExpression reason fieldPath optionalOldSelf
core.Container: restartPolicyRules
core.ContainerRestartRule: action exitCodes
core.ContainerRestartRuleOnExitCodes: operator values
core.LimitRangeItem: type max min default defaultRequest maxLimitRequestRatio
core.LimitRangeSpec: limits
core.NodeSelector: nodeSelectorTerms
core.NodeSelectorRequirement: key operator values
core.NodeSelectorTerm: matchExpressions matchFields
core.PersistentVolumeClaimSpec: accessModes selector resources volumeName storageClassName volumeMode dataSource
core.PersistentVolumeClaimSpec: dataSourceRef volumeAttributesClassName
core.PersistentVolumeClaimVolumeSource: claimName
core.PersistentVolumeSpec: volumeMode volumeAttributesClassName
core.PodAffinityTerm: matchLabelKeys mismatchLabelKeys
core.PodResourceClaim: resourceClaimName
core.PodSpec: priorityClassName overhead
core.ResourceQuotaSpec: hard scopes scopeSelector
core.ScopeSelector: matchExpressions
core.ScopedResourceSelectorRequirement: scopeName operator values
core.Secret: data type
core.TypedLocalObjectReference: apiGroup kind name
core.TypedObjectReference: apiGroup kind name namespace
meta.LabelSelector: matchLabels matchExpressions
meta.LabelSelectorRequirement: key operator values
meta.ManagedFieldsEntry: fieldsV1
meta.OwnerReference: controller
networking.IngressClassSpec: controller
networking.IngressSpec: ingressClassName
policy.PodDisruptionBudgetSpec: selector
scheduling.PriorityClass: value globalDefault preemptionPolicy
storage.CSIDriverSpec: attachRequired
storage.StorageClass: volumeBindingMode
"""

VALIDATION = """
apiextensions.CustomResourceDefinitionSpec: preserveUnknownFields
apiextensions.JSONSchemaProps: id ref type format maximum exclusiveMaximum minimum exclusiveMinimum maxLength minLength
apiextensions.JSONSchemaProps: pattern maxItems minItems uniqueItems multipleOf enum maxProperties minProperties
apiextensions.JSONSchemaProps: required items allOf oneOf anyOf not properties additionalProperties patternProperties
apiextensions.JSONSchemaProps: dependencies additionalItems definitions nullable
core.ConfigMap: immutable
core.EphemeralContainerCommon: ports resources resizePolicy restartPolicy restartPolicyRules livenessProbe
core.EphemeralContainerCommon: readinessProbe startupProbe lifecycle
core.Secret: immutable
"""
"""Fields whose purpose is validation, and fields that validation forbids, as in Kubernetes."""

VERSIONS = """
autoscaling.CrossVersionObjectReference: kind name apiVersion
autoscaling.HorizontalPodAutoscalerSpec: scaleTargetRef minReplicas maxReplicas targetCPUUtilizationPercentage
"""

SELECTORS = """
apiextensions.CustomResourceDefinitionVersion: selectableFields
apiextensions.SelectableField: jsonPath
"""

ALIASES = """
core.PodSpec: serviceAccount
core.Secret: stringData
"""

IMPLICIT = """
resource.Device: allNodes
resource.DeviceAttribute: int bool string ints bools strings
resource.ResourceSliceSpec: allNodes
"""
"""Fields that the scheduler supports although its code never mentions them by name.

Device attributes are read generically, and ``allNodes`` applies when no other node selection is set.
"""

IMPLEMENTED = {
    "control/kubelet": KUBELET,
    "control/scheduler": SCHEDULER,
    "control/controllers": CONTROLLERS,
    "proxy": PROXY,
    "control/apiserver": API_SERVER,
    "control/api": SHARED_RULES,
    "control/api/validation": VALIDATION,
    "control/api/versions": VERSIONS,
    "control/api/selectable.py": SELECTORS,
    "control/api/defaults.py": ALIASES,
    "control/api/admission/warnings.py": "apiextensions.CustomResourceDefinitionVersion: deprecated",
    "": IMPLICIT,
}
"""Maps a source path to the API fields that its code implements. A test checks that the code reads each field.

List a field only if setting it changes what the cluster does. Validating, defaulting or printing it is not enough.
"""

PASSIVE = """
apiextensions.JSONSchemaProps: schema description title example externalDocs
authentication.TokenRequestSpec: attestations
authorization.ResourceAttributes: version labelSelector
authorization.SubjectAccessReviewSpec: extra uid
certificates.CertificateSigningRequestSpec: usages
certificates.PodCertificateRequestSpec: maxExpirationSeconds stubPKCS10Request unverifiedUserAnnotations
coordination.LeaseSpec: acquireTime leaseTransitions
core.CSIPersistentVolumeSource: controllerPublishSecretRef controllerExpandSecretRef
core.Event: involvedObject reason message source firstTimestamp lastTimestamp count type eventTime series action related
core.Event: reportingComponent reportingInstance
core.NodeSpec: providerID configSource externalID podPreemptionPolicy
core.EmptyDirVolumeSource: mode
core.GRPCAction: mode
core.HTTPGetAction: protocol
core.ObjectFieldSelector: apiVersion
core.ObjectReference: apiVersion resourceVersion fieldPath
core.PodSchedulingGate: name
core.PodSecurityContext: windowsOptions
core.PodTemplate: template
core.SecurityContext: windowsOptions
core.ServiceAccount: secrets
core.VolumeResourceRequirements: limits
discovery.Endpoint: deprecatedTopology
events.Event: eventTime series reportingController reportingInstance action reason regarding related note type
events.Event: deprecatedSource deprecatedFirstTimestamp deprecatedLastTimestamp deprecatedCount
meta.DeleteOptions: ignoreStoreReadErrorWithClusterBreakingPotential
meta.ManagedFieldsEntry: fieldsType
meta.ObjectMeta: selfLink
networking.IPAddressSpec: parentRef
networking.IngressClassSpec: parameters
rbac.RoleRef: apiGroup
rbac.Subject: apiGroup
resource.DeviceConfiguration: opaque
resource.DeviceTaint: timeAdded
resource.ResourceSliceSpec: partitionTypeAttribute
scheduling.PriorityClass: description
storage.CSINodeDriver: nodeID topologyKeys
storage.StorageClass: parameters mountOptions
storage.VolumeAttachmentSource: inlineVolumeSpec
storage.VolumeAttachmentSpec: attacher
storage.VolumeAttributesClass: driverName parameters
"""
"""Fields that need no implementation.

They are informational, are meant for other programs such as CSI sidecars, or have no effect in a default Kubernetes
cluster on Linux.
"""


def parse_table(table: str) -> Iterator[str]:
    """Yield each field that a support table lists, as ``group.Message.field``."""
    for line in table.strip().splitlines():
        message, _, fields = line.partition(":")
        yield from (f"{message}.{field}" for field in fields.split())
