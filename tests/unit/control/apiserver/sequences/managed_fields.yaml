# Each item is one object. A step is [manager, verb, body]; test_sequences.py describes the verbs.
- path: /api/v1/namespaces/default/configmaps/plain
  type: {apiVersion: v1, kind: ConfigMap}
  steps:
  - [a, create, {metadata: {labels: {x: "1"}, finalizers: [a.test/a]}, data: {a: "1", b: "1"}}]
  - [b, put, {}]
  - [b, put, {metadata: {managedFields: null, creationTimestamp: null}}]
  - [b, put, {metadata: {managedFields: null}, data: {a: "2"}}]
  - ["", merge, {data: {c: "1"}}]
  - [c, strategic, {metadata: {finalizers: [a.test/b], labels: null}}]
  - [c, json, [{op: remove, path: /data/b}]]
  - [d, apply, {data: {a: "3", c: "3"}}]
  - [d, apply, {data: {a: "2"}}]
  - [d, force, {data: {a: "3"}}]
  - [d, force, {data: {a: "3"}}]
  - [d, merge, {data: {a: "4"}}]
  - [e, merge, {metadata: {managedFields: [{manager: bad, operation: Steal}]}, data: {e: "1"}}]
  - [e, merge, {metadata: {managedFields: [{manager: "a\n", operation: Update, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {"f:data": {}}}]}}]
  - [e, merge, {metadata: {managedFields: [{manager: new, operation: Apply, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {"f:data": {"f:a": {}, "f:c": {}}}}]}}]
  - [new, apply, {data: {a: "4"}}]
  - [f, merge, {metadata: {managedFields: [{}]}, data: {f: "1"}}]
  - [f, merge, {data: {f: "2"}}]
  - [g, apply, {data: {f: "3"}}]
  - [g, apply, {data: {g: "1"}}]
  - [h, json, [{op: replace, path: /metadata/managedFields, value: []}]]

- path: /api/v1/namespaces/default/configmaps/crowded
  type: {apiVersion: v1, kind: ConfigMap}
  steps:
  - [m00, create, {data: {a: "1"}}]
  - [applier, apply, {data: {z: "1"}}]
  - [m01, merge, {data: {b: "1"}}]
  - [m02, merge, {data: {c: "1"}}]
  - [m03, merge, {data: {d: "1"}}]
  - [m04, merge, {data: {e: "1"}}]
  - [m05, merge, {data: {f: "1"}}]
  - [m06, merge, {data: {g: "1"}}]
  - [m07, merge, {data: {h: "1"}}]
  - [m08, merge, {data: {i: "1"}}]
  - [m09, merge, {data: {j: "1"}}]
  - [m10, merge, {data: {k: "1"}}]
  - [m11, merge, {data: {l: "1"}}]

- path: /api/v1/namespaces/default/pods/web
  type: {apiVersion: v1, kind: Pod}
  steps:
  - - a
    - create
    - metadata: {generateName: web-, ownerReferences: [{apiVersion: v1, kind: Node, name: n, uid: u}]}
      spec:
        terminationGracePeriodSeconds: -1
        nodeSelector: {disk: fast}
        volumes: [{name: v}, {name: w, configMap: {name: c}}]
        containers:
        - name: c
          image: i:1
          ports: [{containerPort: 53}, {containerPort: 53, protocol: UDP}]
          env: [{name: A, value: "1"}, {name: A, value: "2"}, {name: B, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          resources: {limits: {cpu: 1000m, memory: 1Gi}}
          readinessProbe: {httpGet: {port: 80}}
      status: {phase: Running}
  - [b, put, {spec: {terminationGracePeriodSeconds: -5}}]
  - [scheduler, bind, {target: {name: n}}]
  - [kubelet, put/status, {status: {phase: Running, podIP: 10.0.0.1, conditions: [{type: Ready, status: "False"}]}}]
  - [kubelet, strategic/status, {metadata: {labels: {a: b}}, spec: {nodeName: m}, status: {conditions: [{type: Ready, status: "True"}]}}]
  - [kubelet, merge/status, {metadata: {managedFields: [{}]}}]
  - [b, strategic, {spec: {containers: [{name: c, image: "i:2"}]}, status: {phase: Failed}}]
  - [debug, strategic/ephemeralcontainers, {spec: {ephemeralContainers: [{name: d, image: "i:1"}]}}]
  - [vpa, strategic/resize, {spec: {containers: [{name: c, resources: {limits: {cpu: "2"}, requests: {cpu: "2"}}}]}}]
  - [b, delete, {gracePeriodSeconds: -3}]

- path: /apis/apps/v1/namespaces/default/deployments/web
  type: {apiVersion: apps/v1, kind: Deployment}
  steps:
  - - a
    - create
    - spec:
        selector: {matchLabels: {app: web}}
        template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "i:1"}]}}
  - [controller, put/status, {metadata: {annotations: {revision: "1"}}, status: {replicas: 1}}]
  - [hpa, merge/scale, {spec: {replicas: 3}}]
  - [b, apply, {spec: {replicas: 2}}]
  - [hpa, merge/scale, {spec: {replicas: 0}}]
  - [hpa, merge/scale, {spec: {replicas: 4}}]
  - [b, put, {spec: {strategy: {type: Recreate, rollingUpdate: null}, revisionHistoryLimit: null}}]
  - [b, strategic, {spec: {template: {spec: {containers: [{name: side, image: "s:1"}]}}}}]
  - [c, json, [{op: remove, path: /spec/template/spec/containers/0}]]

- path: /api/v1/namespaces/default/services/web
  type: {apiVersion: v1, kind: Service}
  steps:
  - [a, create, {spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}}]
  - [balancer, merge/status, {status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}]
  - [b, put, {spec: {clusterIP: null, clusterIPs: null}}]

- path: /api/v1/namespaces/default/secrets/login
  type: {apiVersion: v1, kind: Secret}
  steps:
  - [a, create, {stringData: {user: ann}}]
  - [b, merge, {stringData: {user: bob, password: x}}]

- path: /apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers/web
  type: {apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler}
  steps:
  - [a, create, {spec: {maxReplicas: 3, targetCPUUtilizationPercentage: 50, scaleTargetRef: {kind: Deployment, name: web, apiVersion: apps/v1}}}]

- path: /apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/web
  type: {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler}
  steps:
  - [b, apply, {spec: {metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}]}}]
  - [a, json, [{op: replace, path: /spec/metrics/0/resource/target/averageUtilization, value: 60}]]

- path: /apis/a.test/v1/namespaces/default/things/one
  type: {apiVersion: a.test/v1, kind: Thing}
  steps:
  - - a
    - schema
    - spec:
        type: object
        properties:
          replicas: {type: integer, default: 1}
          free: {x-kubernetes-preserve-unknown-fields: true}
          tags: {type: array, x-kubernetes-list-type: set, items: {type: string}}
          whole: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}}
          ports:
            type: array
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [name]
            items: {type: object, required: [name], properties: {name: {type: string}, port: {type: integer, nullable: true}}}
      status: {type: object, x-kubernetes-preserve-unknown-fields: true}
  - [a, create, {spec: {free: {a: {b: 1}, c: [1], d: 1}, tags: [x], whole: {k: v}, ports: [{name: p, port: null}]}, status: {a: 1}}]
  - [operator, put/status, {spec: {tags: []}, status: {replicas: 1}}]
  - [b, merge, {spec: {free: {a: 1, d: {e: 1}}, tags: [x, z], ports: [{name: p, port: 1}, {name: q}]}}]
  - [b, put, {spec: {replicas: null}}]
  - [hpa, merge/scale, {spec: {replicas: 2}}]
  - [c, apply, {spec: {whole: {k: w}}}]
  - [c, merge, {spec: {free: null}}]

- path: /apis/a.test/v1/namespaces/default/things/reshaped
  type: {apiVersion: a.test/v1, kind: Thing}
  steps:
  - [a, schema, {spec: {type: object, properties: {map: {type: object, additionalProperties: {type: string}}}}}]
  - [a, apply, {spec: {map: {k: v}}}]
  - [a, schema, {spec: {type: object, properties: {map: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}}}}}]
  - [b, apply, {spec: {map: {k: w}}}]
  - [a, apply, {spec: {map: {k: w}}}]
