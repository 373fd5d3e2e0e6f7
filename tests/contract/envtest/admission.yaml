# A definition, then one sequence of requests per collection. "do" is the verb and the rest of the path: EDIT is a PUT of
# the stored object with the body merged into it, and MERGE, STRATEGIC, JSON and APPLY are patches. "mutating" and
# "validating" are added to that webhook's response. With "exact", the message and details of an error are compared too.
# "differs" matches the paths in the outcome where knarr is known to differ.
- metadata: {name: things.a.test}
  spec:
    group: a.test
    scope: Namespaced
    names: {plural: things, kind: Thing}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema: &schema
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {replicas: {type: integer, maximum: 9}, mode: {type: string, default: slow}}}
            status: {type: object, properties: {replicas: {type: integer}, phase: {type: string}}}
    - {name: v2, served: true, storage: false, schema: *schema}

- path: /api/v1/namespaces/default/configmaps
  steps:
  - {do: POST, body: {metadata: {generateName: generated-}}}
  - do: POST ?fieldManager=mine&fieldValidation=Strict&dryRun=All
    body: {metadata: {name: a, uid: chosen, generation: 7, creationTimestamp: "2001-01-01T00:00:00Z", deletionTimestamp: "2001-01-01T00:00:00Z"}}
    differs: calls.1.object.metadata.generation|response.metadata.generation  # knarr drops it
  - do: POST
    body: {metadata: {generateName: generated-}}
    mutating: {patch: [{op: add, path: /metadata/name, value: named}, {op: add, path: /metadata/uid, value: chosen}]}
  - {do: POST, body: {metadata: {name: a}}, mutating: {patch: [{op: add, path: /metadata/name, value: renamed}]}}
  - {do: POST, body: {metadata: {}}, mutating: {patch: [{op: add, path: /metadata/generateName, value: generated-}]}}
  - do: POST
    body: {metadata: {name: a}}
    mutating: {patch: [{op: add, path: /metadata/namespace, value: kube-system}]}
    exact: true
    differs: ^calls.1$  # knarr repeats a request that it has rejected while its caches lagged
  - {do: POST, body: {metadata: {name: Invalid_}}}
  - {do: POST, body: {metadata: {name: named}}}
  - do: POST
    body: {metadata: {name: a, finalizers: [a.test/a]}, data: {a: "1"}}
    mutating: {warnings: [first], patch: [{op: add, path: /data/b, value: "2"}, {op: add, path: /unknown, value: 1}]}
    validating: {warnings: [second]}
  - {do: PUT /a, body: {metadata: {name: a, finalizers: [a.test/a]}, data: {a: "2"}}}
  - {do: EDIT /a, body: {}}
  - {do: EDIT /a, body: {metadata: {resourceVersion: "1"}}}
  - {do: EDIT /a, body: {metadata: {uid: other}}}
  - {do: EDIT /a, body: {data: {a: "3"}}, mutating: {patch: [{op: add, path: /metadata/name, value: other}]}}
  - {do: EDIT /a, body: {data: {a: "3"}}, mutating: {patch: [{op: add, path: /metadata/creationTimestamp, value: "2001-01-01T00:00:00Z"}]}}
  - {do: PUT /missing, body: {metadata: {name: missing}}}
  - {do: "MERGE /a?fieldManager=patcher", body: {data: {c: "1"}}}
  - {do: "JSON /a?dryRun=All", body: [{op: remove, path: /data/c}]}
  - {do: "APPLY /a?fieldManager=applier&force=true", body: {apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {a: "9"}}}
  - {do: "APPLY /b?fieldManager=applier", body: {apiVersion: v1, kind: ConfigMap, metadata: {name: b, labels: {x: "1"}}}}
  - do: POST
    body: {metadata: {name: c}}
    exact: true
    validating:
      allowed: false
      status: {code: 422, reason: Invalid, message: refused, details: {kind: ConfigMap, name: c, causes: [{reason: FieldValueInvalid, field: data.size, message: too large}]}}
  - {do: POST, body: {metadata: {name: c}}, exact: true, mutating: {allowed: false, warnings: [why], status: {code: 200, reason: Because, details: {name: c}}}}
  - {do: POST, body: {metadata: {name: c}}, exact: true, mutating: {allowed: false}}
  - {do: POST, body: {metadata: {name: c}}, validating: {patch: [{op: add, path: /data, value: {}}]}}
  - {do: POST, body: {metadata: {name: c}}, validating: {warnings: text}}
  - {do: POST, body: {metadata: {name: c}}, mutating: {patch: [{op: remove, path: /missing}]}}
  - {do: DELETE /a, body: {preconditions: {uid: other}}}
  - {do: DELETE /a, mutating: {patch: [{op: add, path: /data, value: {}}]}}
  - {do: "DELETE /a?dryRun=All&propagationPolicy=Background"}
  - {do: DELETE /a, body: {gracePeriodSeconds: 5, orphanDependents: false}}
  - {do: DELETE /a}
  - {do: MERGE /a, body: {metadata: {finalizers: null}}}
  - {do: DELETE /a}
  - {do: "DELETE ?labelSelector=x"}

- path: /api/v1/namespaces
  steps:
  - {do: POST, body: {metadata: {name: a}}}
  - {do: POST, body: {metadata: {generateName: generated-}}}
  - {do: POST /missing/configmaps, body: {metadata: {name: a}}}
  - {do: MERGE /a, body: {metadata: {labels: {x: "1"}}}}
  - {do: DELETE /a, differs: options.preconditions}  # Kubernetes adds the uid

- path: /apis/a.test/v1/namespaces/default/things
  steps:
  - do: POST
    body: {apiVersion: a.test/v1, kind: Thing, metadata: {name: a}, spec: {replicas: 1}, status: {phase: Sent}}
    mutating: {patch: [{op: add, path: /status/phase, value: Cold}, {op: remove, path: /spec/mode}, {op: add, path: /spec/unknown, value: 1}]}
    differs: spec.unknown  # knarr prunes it before the validating webhook, Kubernetes afterwards
  - {do: POST, body: {apiVersion: a.test/v1, kind: Thing, metadata: {name: b}, spec: {replicas: 10}}}
  - {do: POST, body: {apiVersion: a.test/v1, kind: Thing, metadata: {name: b}, spec: {replicas: 10}}, mutating: {patch: [{op: add, path: /spec/replicas, value: 9}]}}
  - {do: EDIT /a, body: {spec: {replicas: 2, mode: null}, status: {phase: Sent}}}
  - {do: EDIT /a, body: {metadata: {resourceVersion: null}}, exact: true}
  - {do: EDIT /a, body: {metadata: {labels: {x: "1"}}}, mutating: {patch: [{op: add, path: /spec/replicas, value: 3}]}}
  - {do: EDIT /a, body: {spec: {replicas: 4}}, mutating: {patch: [{op: add, path: /spec/replicas, value: 3}]}}
  - {do: EDIT /a/status, body: {metadata: {labels: {x: "2"}}, spec: {replicas: 5}, status: {phase: Hot}}}
  - {do: MERGE /a/status, body: {status: {replicas: 1}}, mutating: {patch: [{op: add, path: /spec/replicas, value: 6}, {op: add, path: /status/phase, value: Warm}]}}
  - {do: MERGE /a/scale, body: {spec: {replicas: 7}}}
  - {do: DELETE /a}

- path: /apis/a.test/v2/namespaces/default/things
  steps:
  - {do: MERGE /b, body: {spec: {replicas: 1}}}

- path: /apis/apps/v1/namespaces/default/deployments
  steps:
  - do: POST
    body:
      metadata: {name: a}
      spec: {selector: {matchLabels: {x: "1"}}, template: {metadata: {labels: {x: "1"}}, spec: {containers: [{name: a, image: "a:1"}]}}}
      status: {replicas: 3}
    mutating: {patch: [{op: add, path: /spec/template/spec/containers/-, value: {name: b, image: "b:1"}}]}
  - {do: STRATEGIC /a, body: {spec: {replicas: 2, revisionHistoryLimit: null}, status: {replicas: 3}}}
  - {do: EDIT /a/status, body: {spec: {replicas: 5}, status: {replicas: 1}}}
  - {do: EDIT /a/scale, body: {spec: {replicas: 3}}, mutating: {patch: [{op: add, path: /spec/replicas, value: 4}]}}
  - {do: MERGE /a/scale, body: {spec: {replicas: 1}}, validating: {allowed: false}}
  - {do: "APPLY /a/scale?fieldManager=a&force=true", body: {apiVersion: autoscaling/v1, kind: Scale, metadata: {name: a}, spec: {replicas: 2}}}

- path: /apis/batch/v1/namespaces/default/jobs
  steps:
  - do: POST
    body: {metadata: {generateName: generated-}, spec: {template: {metadata: {labels: {x: "1"}}, spec: {restartPolicy: Never, containers: [{name: a, image: "a:1"}]}}}}
    differs: calls.1.object.metadata.labels  # Kubernetes gives the Job its generated labels only without a webhook

- path: /api/v1/namespaces/default/pods
  steps:
  - do: POST
    body: {metadata: {name: a}, spec: &pod {containers: [{name: a, image: "a:1"}]}}
    mutating: {patch: [{op: add, path: /spec/containers/0/resources, value: {limits: {cpu: "1", memory: 1Gi}}}]}
  - {do: POST, body: {metadata: {generateName: generated-}, spec: {<<: *pod, priorityClassName: missing}}, exact: true}
  - {do: POST /a/binding, body: {apiVersion: v1, kind: Binding, metadata: {name: a}, target: {kind: Node, name: one}}, mutating: {patch: [{op: add, path: /target/name, value: two}]}, differs: managedFields}
  - {do: MERGE /a/status, body: {status: {phase: Running}}}
  - {do: "POST /a/exec?command=ls&command=true&stdout=1&container=a&other=x", validating: {allowed: false}}
  - {do: "GET /a/portforward?ports=80,81", validating: {allowed: false}}
  - {do: GET /a/proxy/x/y, validating: {allowed: false}}
  - {do: POST /a/eviction, body: &eviction {apiVersion: policy/v1, kind: Eviction, metadata: {name: a}}, validating: {allowed: false, status: {code: 429}}}
  - {do: "DELETE /a?dryRun=All"}
  - {do: POST /a/eviction, body: *eviction}
  - {do: DELETE /a}
  - {do: "DELETE /a?gracePeriodSeconds=0", differs: "calls.[2-5]|conditions"}  # Kubernetes calls each webhook three times

- path: /api/v1/namespaces/default/services
  steps:
  - {do: POST, body: {metadata: {name: a}, spec: {clusterIP: 10.0.0.10, ports: [{port: 80}]}}}
  - {do: PUT /a, body: {metadata: {name: a}, spec: {ports: [{port: 81}]}}}

- path: /api/v1/namespaces/default/persistentvolumeclaims
  steps:
  - {do: POST, body: {metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}, differs: status}  # knarr sets the phase after the mutating webhook

- path: /api/v1/nodes
  steps:
  - {do: POST, body: {metadata: {name: a}}}

- path: /api/v1/namespaces/default/serviceaccounts
  steps:
  - {do: POST, body: {metadata: {name: a}}}
  - {do: POST /a/token, body: {apiVersion: authentication.k8s.io/v1, kind: TokenRequest, spec: {audiences: [x]}}, differs: metadata}  # knarr fills it in after both webhooks

- path: /apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers
  steps:
  - {do: POST, body: {metadata: {name: a}, spec: {maxReplicas: 2, targetCPUUtilizationPercentage: 50, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}, differs: metadata.generation}  # new in 1.37
