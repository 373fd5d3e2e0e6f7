# Requests, in order, and the outcome of the last one of each case on kube-apiserver 1.36.2. ~ is the default namespace.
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
  - 'spec.resourceAttributes: Invalid value: exactly one of nonResourceAttributes or resourceAttributes must
    be specified'
  - 'spec.user: Invalid value: "": at least one of user or group must be specified'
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
