# Requests, in order, and the outcome of the last one of each case on kube-apiserver 1.37.0-rc.1. ~ is the default namespace.
an autoscaler's target needs a group:
  requests:
  - - POST /apis/autoscaling/v2/~/horizontalpodautoscalers
    - {metadata: {name: a}, spec: {maxReplicas: 2, scaleTargetRef: {kind: Deployment, name: a}}}
  outcome:
  - 422
  - 'spec.scaleTargetRef.apiVersion: Invalid value: "": apiVersion must specify API group'
a gated pod has a condition:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {schedulingGates: [{name: a}], containers: [{name: c, image: i}]}}
  read: [status, conditions, 0, reason]
  outcome: [201, SchedulingGated]
label keys become requirements:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a, labels: {k: v}}, spec: {containers: [{name: c, image: i}], affinity: {podAffinity: {
              requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: z, labelSelector: {}, mismatchLabelKeys: [
                    k]}]}}}}
  read: [spec, affinity, podAffinity, requiredDuringSchedulingIgnoredDuringExecution, 0, labelSelector]
  outcome:
  - 201
  - matchExpressions:
    - key: k
      operator: NotIn
      values: [v]
a host process needs the host's network:
  requests:
  - - POST /api/v1/~/pods
    - {metadata: {name: a}, spec: {securityContext: {windowsOptions: {hostProcess: true, runAsUserName: a@b}},
          containers: [{name: c, image: i}]}}
  outcome:
  - 422
  - 'spec.hostNetwork: Invalid value: false: hostNetwork must be true if pod contains any hostProcess containers'
  - 'spec.securityContext.windowsOptions.runAsUserName: Invalid value: "a@b": runAsUserName''s User cannot contain
    the following characters: "/\:;|=,+*?<>@[]'
an AppArmor annotation cannot be added:
  requests:
  - - POST /api/v1/~/pods
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i}]}}
  - - MERGE /api/v1/~/pods/a
    - {metadata: {annotations: {container.apparmor.security.beta.kubernetes.io/c: unconfined}}}
  outcome:
  - 422
  - 'metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: Forbidden: may not add AppArmor
    annotations'
amounts are trimmed and rounded up:
  requests:
  - - POST /api/v1/~/resourcequotas?dryRun=All
    - {metadata: {name: a}, spec: {hard: {cpu: 0.1m, memory: '1Gi ', pods: null}}}
  read: [spec, hard]
  outcome:
  - 201
  - {cpu: 1m, memory: 1Gi, pods: '0'}
base64 has no spaces:
  requests:
  - - POST /api/v1/~/secrets
    - {metadata: {name: a}, data: {a: 'YQ== '}}
  outcome: [400]
a null item is empty:
  requests:
  - - POST /api/v1/~/podtemplates
    - {metadata: {name: a}, template: {spec: {containers: [{name: c, image: i, args: [null]}]}}}
  read: [template, spec, containers, 0, args]
  outcome:
  - 201
  - ['']
a template has generations:
  requests:
  - - MERGE /api/v1/~/podtemplates/a
    - {template: {spec: {hostname: b}}}
  read: [metadata, generation]
  outcome: [200, 2]
an update cannot start a deletion:
  requests:
  - - MERGE /api/v1/~/podtemplates/a
    - {metadata: {deletionTimestamp: '2020-01-01T00:00:00Z'}}
  outcome:
  - 422
  - 'metadata.deletionTimestamp: Invalid value: "2020-01-01T00:00:00Z": field is immutable'
an empty UID is a precondition:
  requests:
  - - DELETE /api/v1/~/podtemplates/a
    - {preconditions: {uid: ''}}
  outcome: [409]
an applied null conflicts:
  requests:
  - - APPLY /api/v1/~/configmaps/a?fieldManager=one
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {k: v}}
  - - APPLY /api/v1/~/configmaps/a?fieldManager=two
    - {apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {k: null}}
  outcome:
  - 409
  - '.data.k: conflict with "one"'
a new object has no resourceVersion:
  requests:
  - - POST /api/v1/~/configmaps
    - {metadata: {name: rv, resourceVersion: '5'}}
  outcome: [500]
PUT creates a Lease:
  requests:
  - - PUT /apis/coordination.k8s.io/v1/~/leases/a
    - {metadata: {name: a}}
  outcome: [201, Lease]
PUT does not create a Secret:
  requests:
  - - PUT /api/v1/~/secrets/a
    - {metadata: {name: a}}
  outcome: [404]
TCP and UDP share a node port:
  requests:
  - - POST /api/v1/~/services
    - {metadata: {name: a}, spec: {type: NodePort, ports: [{name: t, port: 53, nodePort: 30053}, {name: u,
              port: 53, protocol: UDP}]}}
  read: [spec, ports, 1, nodePort]
  outcome: [201, 30053]
a node port follows its name:
  requests:
  - - MERGE /api/v1/~/services/a
    - {spec: {ports: [{name: t, port: 54}]}}
  read: [spec, ports, 0, nodePort]
  outcome: [200, 30053]
a Job's own selector must be declared:
  requests:
  - - POST /apis/batch/v1/~/jobs
    - {metadata: {name: a}, spec: {selector: {matchLabels: {k: v}}, template: {metadata: {labels: {k: v}},
            spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}}
  outcome:
  - 422
  - 'spec.selector: Invalid value: `selector` not auto-generated'
a review needs a subject and attributes:
  requests:
  - - POST /apis/authorization.k8s.io/v1/subjectaccessreviews
    - {metadata: {name: a}, spec: {}}
  outcome:
  - 422
  - 'metadata: Invalid value: must be empty'
  - 'spec.user: Invalid value: "": at least one of user or group must be specified'
  - 'spec: Invalid value: exactly one of nonResourceAttributes or resourceAttributes must be specified'
a converted number has no known length:
  requests:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {kind: A, plural: as},
          versions: [{name: v1, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {
                      type: integer, x-kubernetes-validations: [{rule: self > 0, messageExpression: '''is
                            '' + string(self)'}]}}}}}]}}
  outcome:
  - 422
  - 'spec.validation.openAPIV3Schema.properties[a].x-kubernetes-validations[0].messageExpression: Forbidden:
    contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema'
  - 'spec.validation.openAPIV3Schema.properties[a].x-kubernetes-validations[0].messageExpression: Forbidden:
    estimated messageExpression cost exceeds budget by factor of more than 100x (try simplifying the rule, or
    adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)'
  - 'spec.validation.openAPIV3Schema: Forbidden: x-kubernetes-validations estimated rule cost total for entire
    OpenAPIv3 schema exceeds budget by factor of more than 100x (try simplifying the rule, or adding maxItems,
    maxProperties, and maxLength where arrays, maps, and strings are declared)'
oneOf reports the closest branch:
  requests:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {kind: A, plural: as},
          versions: [{name: v1, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {
                      type: object, properties: {mode: {type: string}, peer: {type: string}}, default: {
                        mode: ip, peer: x}, oneOf: [{properties: {mode: {not: {enum: [ip]}}}}, {properties: {
                            mode: {enum: [ip]}, peer: {format: ipv6}}}]}}}}}]}}
  outcome:
  - 422
  - 'spec.validation.openAPIV3Schema.properties[a].default.peer: Invalid value: "x": peer in body must be of
    type ipv6: "x"'
  - 'spec.validation.openAPIV3Schema.properties[a].default: Invalid value: "": "" must validate one and only
    one schema (oneOf). Found none valid'
an address has no zone:
  requests:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {kind: A, plural: as},
          versions: [{name: v1, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {
                      type: string, format: ipv6, default: 'fe80::1%eth0'}}}}}]}}
  outcome:
  - 422
  - 'spec.validation.openAPIV3Schema.properties[a].default: Invalid value: "fe80::1%eth0":  in body must be of
    type ipv6: "fe80::1%eth0"'
a duration can have days:
  requests:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {kind: A, plural: as},
          versions: [{name: v1, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {
                      type: string, format: duration, default: 2d, x-kubernetes-validations: [{rule: self
                            == duration('48h')}]}}}}}]}}
  outcome: [201, CustomResourceDefinition]
a multiple can have a rounding error:
  requests:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {kind: A, plural: as},
          versions: [{name: v1, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {
                      type: number, multipleOf: 0.1, default: 0.3}}}}}]}}
  outcome: [201, CustomResourceDefinition]
embedded metadata is validated:
  requests:
  - - POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All
    - {metadata: {name: as.b.example}, spec: {group: b.example, scope: Cluster, names: {kind: A, plural: as},
          versions: [{name: v1, storage: true, schema: {openAPIV3Schema: {type: object, properties: {a: {
                      type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true,
                      default: {apiVersion: v1, kind: A, metadata: {name: a/b}}}}}}}]}}
  outcome:
  - 422
  - 'spec.validation.openAPIV3Schema.properties[a].default.metadata.name: Invalid value: "a/b": may not contain
    ''/'''
a pod-level request gets the containers' limit:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i, resources: {limits: {cpu: '1', memory: 100Mi}}}],
        resources: {requests: {cpu: '1'}}}}
  outcome:
  - 409
derived pod-level limits make a pod Guaranteed:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i, resources: {limits: {cpu: '1', memory: 100Mi}}}],
        resources: {requests: {cpu: '1'}}}}
  outcome:
  - 409
a derived limit is at least the request:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i, resources: {limits: {cpu: '1', memory: 100Mi}}}],
        resources: {requests: {cpu: '3'}}, initContainers: [{name: s, image: i, restartPolicy: Always, resources: {
              limits: {cpu: '1', memory: 100Mi}}}]}}
  outcome:
  - 409
no limit is derived if an init container has none:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i, resources: {limits: {cpu: '1', memory: 100Mi}}}],
        resources: {requests: {cpu: '1'}}, initContainers: [{name: s, image: i}]}}
  outcome:
  - 409
pod-level huge pages come from the containers:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i, resources: {limits: {hugepages-2Mi: 4Mi, memory: 1G}}}],
        resources: {limits: {cpu: '2'}}}}
  outcome:
  - 409
an update keeps the pod-level resources that it omits:
  requests:
  - - POST /api/v1/~/pods
    - {metadata: {name: kept}, spec: {containers: [{name: c, image: i}], resources: {limits: {cpu: '1'}}}}
  - - MERGE /api/v1/~/pods/kept
    - {spec: {resources: null}}
  read: [spec, resources]
  outcome: [200, {limits: {cpu: '1'}, requests: {cpu: '1'}}]
a resize keeps the QoS class:
  requests:
  - - MERGE /api/v1/~/pods/kept/resize
    - {spec: {resources: {limits: {memory: 1Gi}}}}
  outcome:
  - 422
  - 'spec: Invalid value: "Burstable": Pod QOS Class may not change as a result of resizing'
a resize derives pod-level requests:
  requests:
  - - MERGE /api/v1/~/pods/kept/resize
    - {spec: {containers: [{name: c, image: i, resources: {requests: {memory: 1Gi}}}]}}
  read: [spec, resources]
  outcome: [200, {limits: {cpu: '1'}, requests: {cpu: '1', memory: 1Gi}}]
a resize removes no limit:
  requests:
  - - POST /api/v1/~/pods
    - {metadata: {name: sized}, spec: {containers: [{name: c, image: i, resources: {limits: {cpu: '1'}}}]}}
  - - MERGE /api/v1/~/pods/sized/resize
    - {spec: {containers: [{name: c, image: i, resources: {requests: {cpu: '1'}}}]}}
  outcome:
  - 422
  - 'spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed'
a resize renames no container:
  requests:
  - - MERGE /api/v1/~/pods/sized/resize
    - {spec: {containers: [{name: d, image: i, resources: {limits: {cpu: '1'}}}]}}
  outcome:
  - 422
  - 'spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize'
a resize changes only CPU and memory:
  requests:
  - - MERGE /api/v1/~/pods/sized/resize
    - {spec: {containers: [{name: c, image: i, resources: {limits: {cpu: '1', ephemeral-storage: 1Gi}}}]}}
  outcome:
  - 422
  - 'spec: Forbidden: only cpu and memory resources are mutable'
an init container can be resized:
  requests:
  - - POST /api/v1/~/pods
    - {metadata: {name: init}, spec: {containers: [{name: c, image: i}], initContainers: [{name: s, image: i, resources: {
              limits: {cpu: '1'}}}]}}
  - - MERGE /api/v1/~/pods/init/resize
    - {spec: {initContainers: [{name: s, image: i, resources: {limits: {cpu: '2'}}}]}}
  read: [spec, initContainers, 0, resources]
  outcome: [200, {limits: {cpu: '2'}, requests: {cpu: '2'}}]
a mirror pod gets no ephemeral container:
  requests:
  - - POST /api/v1/nodes
    - {metadata: {name: n}}
  - - POST /api/v1/~/pods
    - {metadata: {name: mirror, annotations: {kubernetes.io/config.mirror: a}}, spec: {nodeName: n, containers: [{name: c,
            image: i}]}}
  - - MERGE /api/v1/~/pods/mirror/ephemeralcontainers
    - {spec: {ephemeralContainers: [{name: e, image: i}]}}
  outcome:
  - 422
  - '[]: Forbidden: static pods do not support ephemeral containers'
a mirror pod cannot be resized:
  requests:
  - - MERGE /api/v1/~/pods/mirror/resize
    - {spec: {containers: [{name: c, image: i, resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]}]}}
  outcome:
  - 422
  - '[]: Forbidden: static pods cannot be resized'
a mirror pod has no claims:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: m, annotations: {kubernetes.io/config.mirror: a}}, spec: {nodeName: n, containers: [{name: c,
            image: i}], resourceClaims: [{name: a, resourceClaimName: a}]}}
  outcome:
  - 422
  - '[]: Forbidden: static pods do not support resource claims'
a pod cannot become a mirror pod:
  requests:
  - - MERGE /api/v1/~/pods/init
    - {metadata: {annotations: {kubernetes.io/config.mirror: a}}}
  outcome:
  - 422
  - 'metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not add mirror pod annotation'
  - 'metadata.annotations[kubernetes.io/config.mirror]: Invalid value: "a": must set spec.nodeName if mirror pod annotation
    is set'
a sidecar has no restart rules:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i}], initContainers: [{name: s, image: i, restartPolicy: Always,
            restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [1]}}]}]}}
  outcome:
  - 409
a pod shares only one process namespace:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i}], hostPID: true, shareProcessNamespace: true}}
  outcome:
  - 422
  - 'spec.shareProcessNamespace: Invalid value: true: ShareProcessNamespace and HostPID cannot both be enabled'
an owner reference is reported by its index:
  requests:
  - - POST /api/v1/~/configmaps
    - {metadata: {name: a, ownerReferences: [{apiVersion: a/b/c, kind: K, name: n}]}}
  outcome:
  - 422
  - 'metadata.ownerReferences[0].apiVersion: Invalid value: "a/b/c": must be <group>/<version> or <version>'
  - 'metadata.ownerReferences[0].uid: Required value: must not be empty'
a pod's extended claim names a resource:
  requests:
  - - MERGE /api/v1/~/pods/init/status
    - {status: {extendedResourceClaimStatus: {resourceClaimName: a, requestMappings: [{containerName: c, resourceName: a.b/c,
              requestName: r}]}}}
  outcome:
  - 422
  - 'status.extendedResourceClaimStatus.requestMappings[0].resourceName: Invalid value: "a.b/c": must match the extended
    resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests'
each immutable field of a StatefulSet is named:
  requests:
  - - POST /apis/apps/v1/~/statefulsets
    - {metadata: {name: a}, spec: {serviceName: a, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}},
          spec: {containers: [{name: c, image: i}]}}}}
  - - MERGE /apis/apps/v1/~/statefulsets/a
    - {spec: {serviceName: b, podManagementPolicy: Parallel, volumeClaimTemplates: [{metadata: {name: a}}]}}
  outcome:
  - 422
  - 'spec.podManagementPolicy: Invalid value: "Parallel": field is immutable'
  - 'spec.serviceName: Invalid value: "b": field is immutable'
  - 'spec.volumeClaimTemplates: Invalid value: field is immutable'
a binding's role is immutable:
  requests:
  - - POST /apis/rbac.authorization.k8s.io/v1/~/rolebindings
    - {metadata: {name: a}, roleRef: {kind: Role, name: a}}
  - - MERGE /apis/rbac.authorization.k8s.io/v1/~/rolebindings/a
    - {roleRef: {name: b}}
  outcome:
  - 422
  - 'roleRef: Invalid value: field is immutable'
a node keeps its provider ID:
  requests:
  - - POST /api/v1/nodes
    - {metadata: {name: p}, spec: {providerID: a}}
  - - MERGE /api/v1/nodes/p
    - {spec: {providerID: null}}
  outcome:
  - 422
  - 'spec.providerID: Invalid value: field cannot be cleared once set'
a node's features are sorted:
  requests:
  - - MERGE /api/v1/nodes/p/status
    - {status: {declaredFeatures: [B, A]}}
  outcome:
  - 422
  - 'status.declaredFeatures[1]: Invalid value: "A": list must be sorted alphabetically'
a capacity range needs a default:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {validRange: {min: '9',
                    max: '2', step: '0'}}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy.default: Required value: required when validRange is defined'
a capacity range must be possible:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '3', validRange: {
                    min: '9', max: '2', step: '0'}}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.default: Invalid value: "3": default is less than min: 9'
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.default: Invalid value: "3": default is more than max: 2'
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.max: Invalid value: "9": min is larger than max: 2'
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.min: Invalid value: "9": min is larger than capacity value:
    4'
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.step: Invalid value: "0": must be greater than zero'
a capacity range has whole steps:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '1', validRange: {
                    min: 500m, max: '4', step: 1500m}}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.step: Invalid value: "4": value is not a multiple of a given
    step (1500m) from (500m)'
a step fits the capacity:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '1', validRange: {
                    min: '1', step: '4'}}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy.validRange.step: Invalid value: "4": one step 5 is larger than capacity
    value: 4'
fractions in a capacity range are rounded up:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '1', validRange: {
                    min: 500m, max: '4', step: 250m}}}}}]}}
  outcome: [201, ResourceSlice]
valid capacities are whole numbers:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '1', validValues: [
                    500m, '1']}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy.validValues[1]: Duplicate value: "1"'
valid capacities are sorted and include the default:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '3', validValues: [
                    '2', '1', '1', '5']}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy.validValues: Invalid value: "3": default value is not valid according
    to the requestPolicy'
  - 'spec.devices[0].capacity[m].requestPolicy.validValues[1]: Invalid value: "1": values must be sorted in ascending
    order'
  - 'spec.devices[0].capacity[m].requestPolicy.validValues[2]: Duplicate value: "1"'
  - 'spec.devices[0].capacity[m].requestPolicy.validValues[3]: Invalid value: "5": option is larger than capacity value:
    4'
a request policy has a list or a range:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, allowMultipleAllocations: true, capacity: {m: {value: '4', requestPolicy: {default: '1', validValues: [
                    '1'], validRange: {min: '1'}}}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].capacity[m].requestPolicy: Forbidden: exactly one policy can be specified, cannot specify "validValues"
    and "validRange" at the same time'
an attribute has one value:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, attributes: {a: {int: 1, bool: true}, b: {}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].attributes[a]: Invalid value: "{int, bool}": must specify exactly one of: `int`, `bool`, `string`,
    `version`, `ints`, `bools`, `strings`, `versions`'
  - 'spec.devices[0].attributes[b]: Invalid value: "": must specify one of: `int`, `bool`, `string`, `version`, `ints`,
    `bools`, `strings`, `versions`'
an attribute's domain is not empty:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, attributes: {/a: {int: 1}, A_/a: {int: 1}}}]}}
  outcome:
  - 422
  - 'spec.devices[0].attributes: Invalid value: "": the domain must not be empty'
  - 'spec.devices[0].attributes: Invalid value: "A_": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric
    characters, ''-'' or ''.'', and must start and end with an alphanumeric character (e.g. ''example.com'', regex
    used for validation is ''[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*'')'
binding conditions do not overlap:
  requests:
  - - POST /apis/resource.k8s.io/v1/resourceslices?dryRun=All
    - {metadata: {name: a}, spec: {driver: d.example, allNodes: true, pool: {name: p, resourceSliceCount: 1}, devices: [
          {name: d, bindingConditions: [a], bindingFailureConditions: [a]}]}}
  outcome:
  - 422
  - 'spec.devices[0].bindingFailureConditions[0]: Invalid value: "a": bindingFailureConditions must not overlap with
    bindingConditions'
an access review asks one question:
  requests:
  - - POST /apis/authorization.k8s.io/v1/subjectaccessreviews
    - {spec: {user: a}}
  outcome:
  - 422
  - 'spec: Invalid value: exactly one of nonResourceAttributes or resourceAttributes must be specified'
an access review's selector is not empty:
  requests:
  - - POST /apis/authorization.k8s.io/v1/subjectaccessreviews
    - {spec: {user: a, resourceAttributes: {fieldSelector: {}, labelSelector: {}}}}
  outcome:
  - 422
  - 'spec.resourceAttributes.fieldSelector.requirements: Required value: when spec.resourceAttributes.fieldSelector
    is specified, requirements or rawSelector is required'
  - 'spec.resourceAttributes.labelSelector.requirements: Required value: when spec.resourceAttributes.labelSelector
    is specified, requirements or rawSelector is required'
an access review's selector has one form:
  requests:
  - - POST /apis/authorization.k8s.io/v1/subjectaccessreviews
    - {spec: {user: a, resourceAttributes: {fieldSelector: {rawSelector: a=b, requirements: [{key: a, operator: In}]},
          labelSelector: {rawSelector: a=b, requirements: [{key: a b, operator: Exists, values: [a]}]}}}}
  outcome:
  - 422
  - 'spec.resourceAttributes.fieldSelector.rawSelector: Invalid value: "a=b": may not specified at the same time as
    requirements'
  - 'spec.resourceAttributes.fieldSelector.requirements[0].values: Required value: must be specified when `operator`
    is ''In'' or ''NotIn'''
  - 'spec.resourceAttributes.labelSelector.rawSelector: Invalid value: "a=b": may not specified at the same time as
    requirements'
  - 'spec.resourceAttributes.labelSelector.requirements[0].key: Invalid value: "a b": name part must consist of alphanumeric
    characters, ''-'', ''_'' or ''.'', and must start and end with an alphanumeric character (e.g. ''MyName'',  or
    ''my.name'',  or ''123-abc'', regex used for validation is ''([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]'')'
  - 'spec.resourceAttributes.labelSelector.requirements[0].values: Forbidden: may not be specified when `operator` is
    ''Exists'' or ''DoesNotExist'''
names of static admission manifests are reserved:
  requests:
  - - POST /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations
    - {metadata: {name: a.static.k8s.io}}
  outcome:
  - 422
  - 'metadata.name: Invalid value: "a.static.k8s.io": names ending with ".static.k8s.io" are reserved for static manifest-based
    configurations and cannot be managed via the API'
a binding does not both deny and warn:
  requests:
  - - POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings
    - {metadata: {name: a}, spec: {policyName: a, validationActions: [Deny, Warn]}}
  outcome:
  - 422
  - 'spec.validationActions: Invalid value: must not contain both Deny and Warn (repeating the same validation failure
    information in the API response and headers serves no purpose)'
a policy's parts are complete:
  requests:
  - - POST /apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies
    - {metadata: {name: a}, spec: {matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [a], apiVersions: [
                v1], resources: [a]}]}, paramKind: {kind: A, apiVersion: a/}, validations: [{expression: 'true &&
    
              true'}], auditAnnotations: [{key: a}]}}
  outcome:
  - 422
  - 'spec.auditAnnotations[0].valueExpression: Required value: valueExpression is not specified'
  - 'spec.paramKind.apiVersion: Invalid value: "a/": version must be specified'
a time zone is not empty:
  requests:
  - - POST /apis/batch/v1/~/cronjobs?dryRun=All
    - {metadata: {name: a}, spec: {schedule: '* * * * *', jobTemplate: {spec: {template: {spec: {restartPolicy: Never,
                containers: [{name: c, image: i}]}}}}, timeZone: ''}}
  outcome:
  - 422
  - 'spec.timeZone: Invalid value: "": timeZone must be nil or non-empty string'
a time zone is not Local:
  requests:
  - - POST /apis/batch/v1/~/cronjobs?dryRun=All
    - {metadata: {name: a}, spec: {schedule: '* * * * *', jobTemplate: {spec: {template: {spec: {restartPolicy: Never,
                containers: [{name: c, image: i}]}}}}, timeZone: Local}}
  outcome:
  - 422
  - 'spec.timeZone: Invalid value: "Local": timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones'
a schedule has one time zone:
  requests:
  - - POST /apis/batch/v1/~/cronjobs?dryRun=All
    - {metadata: {name: a}, spec: {schedule: TZ=UTC * * * * *, jobTemplate: {spec: {template: {spec: {restartPolicy: Never,
                containers: [{name: c, image: i}]}}}}, timeZone: UTC}}
  outcome:
  - 422
  - 'spec.schedule: Invalid value: "TZ=UTC * * * * *": cannot use TZ or CRON_TZ in schedule, use timeZone field instead'
only the exempt schema comes first:
  requests:
  - - POST /apis/flowcontrol.apiserver.k8s.io/v1/flowschemas?dryRun=All
    - {metadata: {name: a}, spec: {matchingPrecedence: 1, priorityLevelConfiguration: {name: a}, rules: [{subjects: [
              {kind: Group, group: {name: a}}], nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}]}]}}
  outcome:
  - 422
  - 'spec.matchingPrecedence: Invalid value: 1: only the schema named ''exempt'' may have matchingPrecedence 1'
a schema's URLs are paths:
  requests:
  - - POST /apis/flowcontrol.apiserver.k8s.io/v1/flowschemas?dryRun=All
    - {metadata: {name: a}, spec: {matchingPrecedence: 5, priorityLevelConfiguration: {name: a}, rules: [{subjects: [
              {kind: Group, group: {name: a}}], nonResourceRules: [{verbs: [get], nonResourceURLs: [/a b, /a//b, /a*/b,
                  a]}]}]}}
  outcome:
  - 422
  - 'spec.rules[0].nonResourceRules[0].nonResourceURLs[0]: Invalid value: "/a b": must not contain white-space'
  - 'spec.rules[0].nonResourceRules[0].nonResourceURLs[1]: Invalid value: "/a//b": must not contain double slash'
  - 'spec.rules[0].nonResourceRules[0].nonResourceURLs[2]: Invalid value: "/a*/b": wildcard can only do suffix matching'
  - 'spec.rules[0].nonResourceRules[0].nonResourceURLs[3]: Invalid value: "a": must start with slash'
an attributes class is immutable:
  requests:
  - - POST /apis/storage.k8s.io/v1/volumeattributesclasses
    - {metadata: {name: a}, driverName: a, parameters: {a: b}}
  - - MERGE /apis/storage.k8s.io/v1/volumeattributesclasses/a
    - {driverName: b, parameters: {a: c}}
  outcome:
  - 422
  - 'driverName: Forbidden: updates to driverName are forbidden.'
  - 'parameters: Forbidden: updates to parameters are forbidden.'
a CSINode has a status:
  requests:
  - - POST /apis/storage.k8s.io/v1/csinodes
    - {metadata: {name: a}, spec: {drivers: []}}
  - - MERGE /apis/storage.k8s.io/v1/csinodes/a/status
    - {metadata: {labels: {a: b}}}
  outcome: [200, CSINode]
an active namespace is not terminating:
  requests:
  - - MERGE /api/v1/namespaces/default/status
    - {status: {phase: Terminating}}
  outcome:
  - 422
  - 'status.Phase: Invalid value: "Terminating": may only be ''Active'' if `deletionTimestamp` is empty'
a signer's name has valid labels:
  requests:
  - - POST /apis/certificates.k8s.io/v1/clustertrustbundles
    - {metadata: {name: a}, spec: {signerName: a_.b/c_}}
  outcome:
  - 422
  - 'metadata.name: Invalid value: "a": ClusterTrustBundle for signerName a_.b/c_ must be named with prefix a_.b:c_:'
  - 'spec.signerName: Invalid value: "a_.b": validating label "a_": a lowercase RFC 1123 label must consist of lower
    case alphanumeric characters or ''-'', and must start and end with an alphanumeric character (e.g. ''my-name'',  or
    ''123-abc'', regex used for validation is ''[a-z0-9]([-a-z0-9]*[a-z0-9])?'')'
  - 'spec.signerName: Invalid value: "c_": validating label "c_": a lowercase RFC 1123 subdomain must consist of lower
    case alphanumeric characters, ''-'' or ''.'', and must start and end with an alphanumeric character (e.g. ''example.com'',
    regex used for validation is ''[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*'')'
  - 'spec.trustBundle: Invalid value: "<value omitted>": at least one trust anchor must be provided'
a projected bundle has a valid signer:
  requests:
  - - POST /api/v1/~/pods?dryRun=All
    - {metadata: {name: a}, spec: {containers: [{name: c, image: i}], volumes: [{name: v, projected: {sources: [{clusterTrustBundle: {
                    signerName: '', path: a}}]}}]}}
  outcome:
  - 422
  - 'spec.volumes[0].projected.sources[0].clusterTrustBundle.signerName: Required value'
  - 'spec.volumes[0].projected.sources[0].clusterTrustBundle.signerName: Required value: must be a valid signer name'
a deleted taint rule is not returned:
  requests:
  - - POST /apis/resource.k8s.io/v1/devicetaintrules
    - {metadata: {name: a}, spec: {taint: {key: a, effect: None}}}
  - - DELETE /apis/resource.k8s.io/v1/devicetaintrules/a
    - null
  outcome: [200, Status]
