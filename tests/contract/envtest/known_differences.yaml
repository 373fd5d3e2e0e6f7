# Where knarr differs from Kubernetes in the comparisons of this directory, and why. A difference that no entry covers
# fails the test, and so does an entry that covers none in a complete run. The first entry that matches applies.
#
#   match:    a regular expression for the line in which the test reports a difference
#   reason:   why the difference exists
#   versions: the versions of Kubernetes that differ, if not all do
#   at_most:  the maximum number of differences, for a broad expression

# test_controller_scenarios.py reports "SCENARIO, STEP: OBJECT FIELD: knarr ..., Kubernetes ...".
controllers:
- match: 'persistentvolumeclaims/\S+ status conditions(: knarr \{"Unused": \{[^{}]*\}\}| Unused: knarr .*), Kubernetes null'
  reason: Before 1.37, the condition Unused of a claim needs a feature gate.
  versions: ['1.34', '1.35', '1.36']
- match: 'statefulsets/\S+ spec updateStrategy rollingUpdate maxUnavailable: knarr 1, Kubernetes null'
  reason: Before 1.37, maxUnavailable of a StatefulSet needs a feature gate.
  versions: ['1.34', '1.35', '1.36']
- match: 'metadata labels(: knarr \{"| )topology.kubernetes.io/zone[^,]*, Kubernetes null'
  reason: Before 1.35, pods do not get the topology labels of their node.
  versions: ['1.34']
- match: 'status terminatingReplicas: knarr \d+, Kubernetes null'
  reason: Before 1.35, terminatingReplicas needs a feature gate.
  versions: ['1.34']
- match: '^pod_preempts_another, bound: .* nominatedNodeName: knarr null'
  reason: Before 1.35, binding a pod does not clear its nomination.
  versions: ['1.34']
- match: '^statefulset_updates_in_stages, updated: statefulsets/db status current(Revision|Replicas): '
  reason: Before 1.37, the current revision of a StatefulSet never advances with OnDelete.
  versions: ['1.34', '1.35', '1.36']
- match: '^statefulset_is_fixed_after_a_bad_template, fixed: (statefulsets/db status|pods/db-0) '
  reason: knarr replaces a stuck pod of a StatefulSet, for which Kubernetes waits.
- match: '^statefulset_is_fixed_after_a_bad_template, fixed: events/StatefulSet/NotPortable'
  reason: knarr reports that it has replaced a stuck pod.
- match: '^job_replaces_a_deleted_pod, replaced: events/Job/NotPortable'
  reason: knarr reports that it has replaced a deleted pod without a back-off.
# Version 1.34 appends "not found" instead of the result of preemption if a pod has an unbound claim.
- match: 'PodScheduled message: knarr "(.*)", Kubernetes "\1 (.*preemption: |not found"$)'
  reason: knarr's scheduler does not add why preemption does not help.
- match: 'PodScheduled message: knarr .*untolerated taint \{.*untolerated taint\(s\)'
  reason: knarr's scheduler names the taint.
- match: 'annotations: knarr null, Kubernetes \{"endpoints.kubernetes.io/last-change-trigger-time": "TIME"\}'
  reason: The annotation is the input of a latency metric of kube-proxy, which knarr's proxy lacks.

# test_controller_histories.py reports "FAMILY: OBJECT FIELD: knarr ..., Kubernetes ... [MESSAGE]", with the messages of
# the step's NotPortable events. An entry with "diverges" ends the history, because the later steps are not comparable.
# An entry with "when" applies only while that pattern matches the JSON of knarr's objects, and one with "after"
# only if that pattern matches the history's last request.
histories:
- match: 'persistentvolumeclaims/\S+ status conditions(: knarr \{"Unused": \{[^{}]*\}\}| Unused: knarr .*), Kubernetes null'
  reason: Before 1.37, the condition Unused of a claim needs a feature gate.
  versions: ['1.34', '1.35', '1.36']
- match: '^autoscaler: \S+ status conditions ScaledToZero: knarr .*, Kubernetes null'
  reason: Before 1.37, the condition ScaledToZero of an autoscaler needs a feature gate.
  versions: ['1.34', '1.35', '1.36']
- match: 'statefulsets/\S+ spec updateStrategy rollingUpdate maxUnavailable: knarr 1, Kubernetes null'
  reason: Before 1.37, maxUnavailable of a StatefulSet needs a feature gate.
  versions: ['1.34', '1.35', '1.36']
- match: '^statefulset: statefulsets/web status current(Revision|Replicas): '
  reason: Before 1.37, the current revision of a StatefulSet never advances with OnDelete.
  versions: ['1.34', '1.35', '1.36']
  when: '"OnDelete"'
  diverges: true
- match: '^statefulset: pods/web-\d metadata labels controller-revision-hash: '
  reason: Since 1.37, a parallel rollout replaces unavailable pods first.
  versions: ['1.34', '1.35', '1.36']
  when: '^(?=.*"Parallel")(?=.*"RollingUpdate").*("minReadySeconds": [1-9]|"broken")'
  diverges: true
- match: '^statefulset: pods/web-\d metadata labels controller-revision-hash: '
  reason: Before 1.37, a parallel rollout replaces a higher pod although a lower one is terminating.
  versions: ['1.34', '1.35', '1.36']
  when: '^(?=.*"Parallel")(?=.*"RollingUpdate").*"deletionTimestamp"'
  diverges: true
- match: 'pods/\S+ metadata labels topology.kubernetes.io/zone: .*, Kubernetes null'
  reason: Before 1.35, pods do not get the topology labels of their node.
  versions: ['1.34']
- match: 'resourceclaims/\S+ metadata ownerReferences 0 blockOwnerDeletion: knarr null, Kubernetes true'
  reason: Before 1.35, a pod's generated claim blocks the pod's deletion.
  versions: ['1.34']
- match: '^pod_claims: resourceclaims/\S+-gpu-SUFFIX: knarr \{.*, Kubernetes null$'
  reason: Version 1.34 does not always replace a pod's generated claim when it is deleted.
  versions: ['1.34']
  after: '^DELETE resourceclaims/\S+-gpu-'
  diverges: true
- match: 'kube-root-ca.crt metadata annotations kubernetes.io/description: knarr null'
  reason: The ConfigMap with the root CA has no description.
- match: 'status terminatingReplicas: knarr \d+, Kubernetes null'
  reason: Before 1.35, terminatingReplicas needs a feature gate.
  versions: ['1.34']
- match: 'annotations endpoints.kubernetes.io/last-change-trigger-time: knarr null'
  reason: Endpoints lack the annotation for a latency metric of kube-proxy.
- match: 'servicecidrs/\S+ (metadata finalizers: knarr null|status conditions Ready (reason|message))'
  reason: A ServiceCIDR gets its finalizer only when it is needed, and its condition is worded differently.
- match: 'jobs/\S+ status startTime: knarr null'
  when: '"suspend": true'
  reason: Before 1.36, a suspended Job keeps its start time.
  versions: ['1.34', '1.35']
- match: 'nodes/\S+ spec taints \d timeAdded: knarr "TIME", Kubernetes null'
  reason: knarr records when a NoExecute taint was added, so that a restart does not extend tolerations.
- match: '^(autoscaler: .* ScalingActive|certificates: .* Approved) message: knarr ".*, Kubernetes "'
  reason: Messages about metrics and about automatic approvals are worded differently.
- match: 'status certificate (KeyUsage: knarr null|AuthorityKeyIdentifier: .*, Kubernetes null)'
  reason: A signed certificate has no key usage extension, and always identifies the key of its CA.
- match: 'status typeChecking: knarr \{\}, Kubernetes null'
  reason: Kubernetes can drop the empty typeChecking of an admission policy when it checks the policy again.
- match: '^mirroring: endpointslices/\S+ metadata generateName: .*, Kubernetes null'
  reason: Kubernetes drops generateName when it updates a mirrored EndpointSlice.
- match: '^deletion: namespaces/\S+ .* Namespace\w+Remaining .*Kubernetes "(False|All content|Content)'
  when: 'remaining: pods\. has \d+ resource instances"'
  reason: While pods delay the deletion of a namespace, Kubernetes reports that nothing remains.
- match: '^mirroring: endpoints/web (subsets|metadata labels \S+): knarr null'
  when: '"selector": \{"'
  reason: knarr immediately undoes an edit of the Endpoints of a Service that has a selector.
  diverges: true
- match: '^statefulset: .*(\[.*outdated pod of a StatefulSet|image: knarr "v\d", Kubernetes "broken")'
  when: '^(?=.*"OrderedReady").*"RollingUpdate"'
  reason: knarr replaces a stuck pod of a StatefulSet, for which Kubernetes waits.
  diverges: true
- match: '^statefulset: persistentvolumeclaims/\S+ metadata ownerReferences: knarr .*"StatefulSet".*, Kubernetes null'
  when: '^(?=.*"OrderedReady")(?=.*"whenDeleted": "Delete").*("minReadySeconds": [1-9]|"broken")'
  reason: knarr applies a retention policy to all claims at once. Kubernetes stops at the first unavailable pod.
  diverges: true
- match: '^indexed_job: pods/\S+: knarr \{.*, Kubernetes null .*\[.*starts later indexes of a Job'
  reason: knarr starts a later index of a Job while a failed index backs off. Kubernetes keeps the slot free.
  diverges: true
- match: '^daemonset: .*(controller-revision-hash|updatedNumberScheduled): .*\[.*a DaemonSet has adopted as outdated'
  reason: Kubernetes does not update an adopted pod whose template generation the new DaemonSet has reused.
  diverges: true
- match: '^deployment: deployments/web status conditions Progressing reason: knarr "ReplicaSetUpdated", Kubernetes "NewReplicaSetAvailable"'
  when: '^(?=.*"Recreate").*"deletionTimestamp"'
  reason: While Recreate waits for old pods before it returns to an earlier ReplicaSet, Kubernetes reports no rollout.
  diverges: true
- match: '^deployment: deployments/web status conditions Progressing message: knarr .*successfully progressed.*, Kubernetes .*successfully progressed'
  when: '"deployments/web": \{((?!"status": ).)*"replicas": 0\b'
  reason: When a Deployment without replicas returns to an earlier ReplicaSet, Kubernetes still names the later one.

# test_scheduler_situations.py reports "situation SEED, ASPECT of POD: knarr ..., Kubernetes ...".
scheduler:
- match: ', balance of '
  reason: Later versions score how a pod changes the balance of CPU and memory, instead of the resulting balance.
  versions: ['1.34']
- match: >-
    , outcome of \S+: knarr \{'node': '\S+', 'reason': None, ('victims': \['[^]]+\]).*Kubernetes \{'node': None,
    'reason': 'Unschedulable', \1.*didn't satisfy existing pods anti-affinity rules
  reason: Before 1.36, kube-scheduler does not retry a pod when the victim whose anti-affinity blocked it has left.
  versions: ['1.34', '1.35']
- match: ', message of .*untolerated taint \{.*untolerated taint\(s\)'
  reason: knarr's scheduler names the taint.
- match: ', message of .*Kubernetes .*satisfy plugin\(s\) \[NodeAffinity\]'
  reason: If node affinity lists nodes by name, knarr's scheduler still gives the usual reason for each other node.

# test_generated_requests.py reports "ASPECT OPERATION KIND NAME FIELD CHANGE: knarr [...], Kubernetes [...]".
api:
- match: >-
    ^causes .*, Kubernetes \['500'\]
  reason: Kubernetes refuses some mistakes, such as an applied value of the wrong type, with an internal error.
- match: >-
    ^causes (merge|status) .*, Kubernetes \['patch FieldValueInvalid'\]
  reason: For a patched value of the wrong type, knarr's cause names the field instead of quoting the whole object.
- match: >-
    ^causes (contest .*: knarr \['400'\], .*'409'\]|(apply|contest) .* huge: knarr \['400'\])
  reason: knarr decodes an applied value before it looks for conflicts. Kubernetes also lets integers overflow.
- match: >-
    ^(verdict create .*\.(dependencies|overhead) set=\{\}|owners .*\.(deprecatedTopology|capacity) set=\{\}|owners create .*[ .](endpoints|requests|devices)( blank|\.0 removed)):
  reason: knarr holds objects as protobuf, where an empty list or map equals an absent one.
- match: >-
    ^verdict \w+ Service .*nodePort set=.*: knarr \['refused'\]
  reason: Kubernetes skips the range check of a node port in a dry run.
- match: >-
    ^verdict \w+ Boat skiff draft blank: knarr \['refused'\]
  reason: knarr stores 0.0 as 0, and a multipleOf below 1 refuses integers.
- match: >-
    ^(object|owners) delete CustomResourceDefinition
  reason: knarr marks a deleted CRD like any other object, and records no owner of its status.
- match: >-
    ^causes create Boat skiff cargo\..*, Kubernetes \['400'\]
  reason: knarr finds a wrong type in embedded metadata during validation, not during decoding.
- match: >-
    ^causes (run .*: knarr \[.*\.rule FieldValue|create CustomResourceDefinition .*\.rule )
  reason: If a faulty rule applies to a default, knarr reports the rule, and Kubernetes the default.
- match: >-
    ^causes apply Boat .* (null|blank): knarr \[\], Kubernetes \['<nil> FieldValueInvalid'\]
  reason: After an applied null, knarr does not add that CEL rules were skipped.
- match: >-
    ^causes \w+ (Node .*podCIDRs|Service public spec\.ports|VolumeAttachment .*persistentVolumeName|PersistentVolumeClaim .*dataSourceRef|Custom.* spec\.versions doubled|ResourceClaim .*adminAccess).*: knarr \[\]
  reason: Kubernetes reports further causes for the same mistake.
- match: >-
    ^causes \w+ (Pod .*(activeDeadlineSeconds|matchLabelKeys doubled)|PersistentVolumeClaim .*(dataSourceRef\.apiGroup|requests blank)|ResourceClaim .*shareID|Custom.*\.items text)
  reason: Both refuse the mistake, but check related fields in another order.
- match: >-
    ^wording .*(Syntax error|reference to '(cel|jsonpatch\S+|sign)'|must be a JSON object|valid URL|map\[v1\.QualifiedName\])
  reason: These messages come from Go's parsers.
- match: >-
    ^wording \w+ (Custom.*(crew\.type|crew\.minimum|preserveUnknownFields)|ResourceSlice .*perDeviceNodeSelection)
  reason: knarr's message is shorter.
- match: >-
    ^wording (merge|apply) VolumeAttachment \w+ spec\.attacher (padded|oversized):
  reason: Kubernetes words this error differently for an update than for a new object.
  versions: ["1.37"]
- match: >-
    ^object \w+ ResourceSlice \w+ spec\.partitionTypeAttribute set=.*: knarr \['\.metadata\.generation=1'\]
  reason: Kubernetes increments the generation before it drops this gated field.
  versions: ["1.37"]
- match: >-
    ^cells \w+ ValidatingAdmissionPolicyBinding .*&LabelSelector
  reason: Kubernetes prints the selector as a Go struct.
- match: >-
    ^cells \w+ CustomResourceDefinition
  reason: Later versions print more columns.
  versions: ["1.34"]
- match: >-
    ^warnings .*: knarr \[\], .*(IPv6 CIDR value|driver names should be lowercase)
  reason: knarr does not warn about upper case in ranges and driver names.
- match: >-
    ^fact x-kubernetes-list-type .*Status\.details
  reason: Kubernetes gives a list type to this field, which is not a list.
  versions: ["1.34"]
- match: >-
    ^fact enum .*StatefulSetUpdateStrategy\.type
  reason: Version 1.37 added the strategy Recreate, which needs a feature gate.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^object \w+ HorizontalPodAutoscaler .*: knarr \['\.metadata\.generation=\d'\], Kubernetes \[\]
  reason: Before 1.37, an autoscaler has no generation.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^verdict \w+ (?!Pod )\w+ .*volumes\.\d\.image(\.reference)? \S+: knarr \['refused'\]
  reason: Before 1.37, an image volume in a template needs no reference.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^object create Pod \w+ spec\.resources.*: knarr \[[^,]*qosClass[^,]*\], Kubernetes \[[^,]*BestEffort[^,]*\]
  reason: Before 1.37, empty pod-level resources make a pod BestEffort.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^(verdict|causes) \w+ Pod \w+ \S+\.(clusterTrustBundle|podCertificate) set=\{\}
  reason: Before 1.37, these volume sources need a feature gate.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^object status Pod \w+ status\.resourceClaimStatuses( blank|\.0 removed): knarr \[.+\], Kubernetes \[\]
  reason: knarr takes an empty list of a pod's claims for an omitted one, and keeps the claims.
- match: >-
    ^owners status Pod .*: knarr \[([^,]*resourceClaimStatuses[^,]*(, )?)+\], Kubernetes \[\]
  reason: If a status update omits a pod's claims, knarr keeps their owner as well as the claims.
- match: >-
    ^object status Pod .*: knarr \[([^,]*resourceClaimStatuses[^,]*(, )?)+\], Kubernetes \[\]
  reason: Before 1.37, a status update can remove the names of a pod's claims.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^(verdict|wording) status Pod .*\.user\.linux\.uid (huge|minus)
  reason: Before 1.37, the UID in a container's status must be below 2^31.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^wording \w+ HorizontalPodAutoscaler \w+ spec\.minReplicas .*equal to 0
  reason: Before 1.37, scaling to zero needs a feature gate.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^owners create Pod .*: knarr \[\], Kubernetes \[('\.suite\.f:spec\.f:resources\.[^,]*(, )?)+\]$
  reason: Before 1.37, the creator of a pod owns the defaults of its pod-level resources.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^verdict \w+ Job manual spec\.manualSelector \w+: knarr \['accepted'\]
  reason: Before 1.37, an update of a Job checks its generated selector again.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^wording .*(cannot change roleRef|seLinuxChangePolicy .*supported values: "Recursive"'\]$)
  reason: Version 1.37 reworded these messages.
  versions: ["1.34", "1.35", "1.36"]
- match: >-
    ^causes \w+ PriorityLevelConfiguration .*: knarr \[.*(type FieldValueRequired|limited FieldValueForbidden)
  reason: Later versions require the types of a priority level, and forbid the settings of any other type.
  versions: ["1.34"]
- match: >-
    ^wording .*(knarr \[('(Required value|Forbidden)')?\], Kubernetes \['(Required value|Forbidden): (must contain at least 1 address|at least one validation action|must not be empty when type|must be nil if)|knarr \['Invalid value: field (is immutable|cannot be modified once set)'\], Kubernetes \['Invalid value: ("[^"]*": )?field is immutable'\]$|exactly one value must be specified|error validating uid|create VolumeAttachment \w+ spec\.attacher (padded|oversized):|253 bytes.*253 characters)
  reason: Later versions generate these checks, which have other messages.
  versions: ["1.34"]
- match: >-
    ^fact enum .*ServiceSpec\.ipFamilies
  reason: Kubernetes publishes the empty string, which it refuses.
- match: >-
    ^fact enum .*(Toleration\.operator|Device\w+\.effect)|^wording .*RestartAllContainers
  reason: Later versions added values.
  versions: ["1.34"]
- match: >-
    ^(warnings .*unrecognized format.*, Kubernetes \[\]|verdict .*crew(\.default)? huge: knarr \['refused'\])
  reason: Later versions check the formats of numbers and of untyped schemas.
  versions: ["1.34"]
- match: >-
    ^wording create .*Go struct field \S*\.([A-Z]\w+|items)\.
  reason: Later versions of Go name embedded structs in a path.
  versions: ["1.34"]
- match: >-
    ^wording .*(63 bytes.*63 characters|: failed rule: |must be greater than 0)
  reason: Later versions reworded these messages.
  versions: ["1.34"]
- match: >-
    ^causes \w+ Job manual .*'spec\.template FieldValueInvalid'
  reason: Later versions let more of a suspended Job's template change.
  versions: ["1.34"]
- match: >-
    ^causes \w+ (HorizontalPodAutoscaler .*maxReplicas FieldValueRequired|StorageClass .*Forbidden|Pod .*resourceClaimName)|^verdict \w+ StorageClass dry parameters set=\{\}
  reason: Later versions changed the causes for these fields.
  versions: ["1.34"]
- match: >-
    ^(causes .*\.(driver|attacher) FieldValueInvalid|wording \w+ ResourceSlice .*: knarr \[\], .*"": a lowercase)
  reason: Later versions report an empty driver name once, and check an attacher on updates.
  versions: ["1.34"]
- match: >-
    ^causes \w+ ResourceClaim winch spec.*: knarr \[\]|^causes \w+ Resource\w+ .*(doubled:|firmware\] FieldValueRequired)|^object \w+ ResourceSlice .*devices=None
  reason: Later versions revised the validation of devices, and omit an empty list of them.
  versions: ["1.34"]
- match: >-
    ^\w+ (compile|run) \S*(distinct|slice|sortBy|reverse|range)\(
  reason: New rules can use CEL's list extension only in later versions.
  versions: ["1.34"]

# test_wire.py reports "ASPECT of REQUEST: knarr [...], Kubernetes [...]".
wire:
- match: '^(headers|layout|content) of GET (\$MAPS/absent|\$MAPS\?watch=true|\$BOAT) \| Accept: \$PROTOBUF: '
  reason: Errors and watches are never protobuf. Go's clients decode a response by its Content-Type.
- match: '^(headers|layout|content) of GET \$MAP \| Accept: \$PROTOBUF, application/json: '
  reason: A client that accepts both protobuf and JSON gets JSON, which knarr caches.
- match: '^headers of GET \$LARGE \| Accept-Encoding: gzip: knarr \[\]'
  reason: Only OpenAPI documents are compressed. On loopback, compression takes more time than it saves.
- match: '^content of .*(\$TABLE|as=Table;v=v1(beta1)?;).*columnDefinitions.0.description'
  reason: The columns of built-in kinds have no descriptions, their cells are strings, and every Table has the version v1.
- match: '^content of GET \$BOATS.*: knarr \[\], Kubernetes \["\.0\.metadata\.continue=''''"\]$'
  reason: The last page of a list has no continue token, instead of an empty one.
- match: '^content of POST .*: knarr \[\], Kubernetes \["\.0\.metadata\.resourceVersion=''0''"\]$'
  reason: The result of a dry run does not repeat the resourceVersion 0.
- match: '^content of .*: knarr \[\], Kubernetes \[''\.0\.details=\{\}''\]$'
  reason: A Status omits empty details.
- match: '^(headers|layout|content) of (GET /(absent|apis/absent|livez/absent|openapi/v3/apis/absent/v1)|.* Accept: text/html(?!,).*): '
  reason: Every error is a Status. Kubernetes' routers send text, nothing, or a Status in their own words.
- match: '^content of (PATCH .*415: Unsupported|DELETE .*"preconditions"|PATCH .*\$STRATEGIC .*causes\.0\.field=''patch'')'
  reason: These errors have the same status in other words. For a patch, knarr names the field instead of quoting it all.
- match: '^status of .*resourceVersion(=x|": "x"|": "-1").*Kubernetes \[''500''\]$'
  reason: Kubernetes fails on a resourceVersion that is not a number. knarr ignores it in a get, and reports a conflict.
- match: '^status of (GET .*|HEAD /api|POST /version): knarr \[''200''\], Kubernetes \[''40[056]''\]$'
  reason: knarr serves some reads with an unusual method, parameter or Accept header that Kubernetes refuses.
  at_most: 12
- match: '^status of PATCH \$(BOAT|LEASE).*"0"\}\}: knarr \[''200''\], Kubernetes \[''422''\]$'
  reason: A patch that sets the resourceVersion 0 is unconditional even for kinds whose updates need a version.
- match: '^(framing|content) of GET \$MAP\?watch=true: '
  reason: knarr watches a single object, where Kubernetes ignores the parameter.
- match: '^status of POST /api: knarr \[''404''\]'
  reason: A document is not found with any method but GET and HEAD.
- match: '^status of GET /openapi/v3/.*hash=outdated: knarr \[''200''\], Kubernetes \[''301''\]$'
  reason: An outdated hash gets the newest document without a redirect.
- match: '^(headers|layout) of GET /openapi/v3[: ].*(text/plain|\[''text''\])'
  reason: Kubernetes sends the JSON of the OpenAPI index as text/plain.
- match: '^headers of GET /openapi/.*: knarr \[''vary: Accept, Accept-Encoding''\], Kubernetes \[''accept-ranges: bytes'', ''last-modified: 0'', ''vary: Accept''\]$'
  reason: OpenAPI documents are cached only by their ETag, are not served in ranges, and can be compressed.
- match: '^headers of .*: knarr \[\], Kubernetes \[''x-content-type-options: nosniff''\]$'
  reason: Go adds this header for browsers to some responses.
- match: '^headers of .*: knarr \[\], Kubernetes \[''x-kubernetes-pf-flowschema-uid: 0'', ''x-kubernetes-pf-prioritylevel-uid: 0''\]$'
  reason: A request that has no route is refused before it gets a priority level.
  at_most: 5
- match: '^headers of GET /metrics: .*escaping=underscores'
  reason: Prometheus' Go library adds a parameter and a header that scrapers do not need.

# It reports "FORM GROUP_VERSION RESOURCE: ..." for discovery.
discovery:
- match: '^\w+ /api/v1 bindings: only Kubernetes$'
  reason: A scheduler must use the subresource pods/binding.
- match: '^\w+ /apis/metrics.k8s.io/v1(beta1)? \w+: only knarr$'
  reason: The metrics API is built in.
- match: ' (clustertrustbundles|podcertificaterequests|devicetaintrules|storageversionmigrations)(/status)?: only knarr$'
  reason: These kinds are stable since 1.37.
  versions: ['1.34', '1.35', '1.36']
- match: ' csinodes/status: only knarr$'
  reason: Before 1.37, a CSINode has no status.
  versions: ['1.34', '1.35', '1.36']
- match: ' mutatingadmissionpolic(ies|ybindings): only knarr$'
  reason: Before 1.36, mutating admission policies need a feature gate.
  versions: ['1.34']
- match: '^aggregated .*: knarr \[("\.responseKind\.(group|version)=''[^'']+''"(, )?)+\], Kubernetes \[("\.responseKind\.(group|version)=''''"(, )?)+\]$'
  reason: Kubernetes leaves the group and version of a built-in kind empty if they are those of its resource.
- match: '^plain /apis/(apiextensions|resource|storage).k8s.io/v1 \w+: knarr \["\.storageVersionHash=[^,]*, Kubernetes [^,]*$'
  reason: Kubernetes stores these kinds in a beta version.
  at_most: 6
- match: '^plain \S+ (clustertrustbundles|podcertificaterequests|storageversionmigrations): knarr \["\.storageVersionHash=[^,]*, Kubernetes [^,]*$'
  reason: In the release that makes these kinds stable, Kubernetes still stores them in a beta version.
  versions: ['1.37']
- match: '^\w+ /apis/wire.test/v1 boats: knarr \[("\.verbs\.\d=''\w+''"(, )?)+\], Kubernetes \[("\.verbs\.\d=''\w+''"(, )?)+\]$'
  reason: The verbs of a custom kind are sorted, like those of a built-in one.

# It reports "DOCUMENT METHOD PATH: ..." for OpenAPI.
openapi:
- match: 'post /api/v1/namespaces/\{namespace\}/bindings: only Kubernetes$'
  reason: A scheduler must use the subresource pods/binding.
- match: '^v2 get /(version|.well-known/openid-configuration|openid/v1/jwks)/: only Kubernetes$'
  reason: Only the paths below /api and /apis are described.
- match: ' /apis/metrics.k8s.io/\S*: only knarr$'
  reason: The metrics API is built in.
- match: '/(clustertrustbundles|podcertificaterequests|devicetaintrules|storagemigration.k8s.io)\S*: only knarr$'
  reason: These kinds are stable since 1.37.
  versions: ['1.34', '1.35', '1.36']
- match: '/csinodes/\{name\}/status: only knarr$'
  reason: Before 1.37, a CSINode has no status.
  versions: ['1.34', '1.35', '1.36']
- match: '/mutatingadmissionpolic(ies|ybindings)\S*: only knarr$'
  reason: Before 1.36, mutating admission policies need a feature gate.
  versions: ['1.34']
- match: ': knarr \[\], Kubernetes \[(([^,]*protobuf;stream=watch|.\.parameters\.query\.shardSelector\.)[^,]*(, )?)+\]$'
  reason: Watches are never protobuf. Later versions also list the parameter shardSelector, which needs a feature gate.
- match: '/proxy\S*: knarr \[\], Kubernetes \[(.\.parameters\.query\.path\.[^,]*(, )?)+\]$'
  reason: Kubernetes lists a query parameter for the path of a proxy request, which it takes only from the URL's path.
- match: ' /apis/wire.test/(?!.*(operationId|only ))'
  reason: >-
    Custom kinds are described like built-in ones. Kubernetes omits the options of deletecollection and the status 201
    of a patch, lists resourceVersion for a get, and gives the subresource scale the kind of its object.
  at_most: 16
