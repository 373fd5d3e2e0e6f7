"""Kustomizations, each a few files that begin with ``## NAME``."""

WEB = """## web.yaml
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {app: web}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: robot
      priorityClassName: high
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: host, labelSelector: {matchLabels: {app: web}}}
      initContainers:
      - {name: init, image: "busybox:1", envFrom: [{configMapRef: {name: settings}}]}
      containers:
      - name: web
        image: registry.test:5000/team/web:1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
        args: [a, b]
        ports: [{containerPort: 80}, {containerPort: 53, protocol: UDP}, {containerPort: 53, protocol: TCP}]
        env:
        - {name: A, value: "1"}
        - {name: B, valueFrom: {configMapKeyRef: {name: settings, key: b}}}
        - {name: C, valueFrom: {secretKeyRef: {name: keys, key: c}}}
        volumeMounts: [{name: data, mountPath: /data}]
      - {name: proxy, image: nginx}
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data}}
      - {name: all, projected: {sources: [{configMap: {name: settings}}, {secret: {name: keys}}]}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80, name: http}, {port: 443, name: https}], selector: {app: web}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: robot}
imagePullSecrets: [{name: keys}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: fast}
provisioner: none
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 1e3
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, annotations: {nginx.ingress.kubernetes.io/auth-secret: keys}}
spec:
  tls: [{secretName: keys}]
  rules:
  - host: web.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
"""
RIGHTS = """## rights.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: may-read}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects:
- {kind: ServiceAccount, name: robot, namespace: default}
- {kind: ServiceAccount, name: default, namespace: elsewhere}
- {kind: User, name: jane}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules: [{apiGroups: [""], resources: [configmaps], resourceNames: [settings, other], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: reader}
rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: may-read}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reader}
subjects: [{kind: ServiceAccount, name: robot, namespace: default}]
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Node
metadata: {name: one}
"""
MORE = """## more.yaml
apiVersion: batch/v1
kind: CronJob
metadata: {name: tick}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      template:
        spec:
          serviceAccountName: robot
          containers:
          - {name: c, image: busybox, env: [{name: X, valueFrom: {configMapKeyRef: {name: settings, key: x}}}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: db, image: "db:1"}], volumes: [{name: v, secret: {secretName: keys}}]}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {storageClassName: fast}}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec: {group: stable.example.com, names: {kind: CronTab, plural: crontabs}, scope: Namespaced}
---
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: mine}
spec: {image: busybox, list: [{name: a, x: 1}, {name: b}], containers: [{image: busybox}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: np}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: hook}
webhooks: [{name: a.b.c, clientConfig: {service: {name: db, namespace: default, path: /}}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: pdb}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
"""
GENERATED = """
configMapGenerator:
- name: settings
  literals: [b=1, "c='quoted'", "d=a=b", "e=🚀 <b>&", a10=x, a2=x, a-b=x, aB=x, _x=x]
  files: [app.conf, other=app.conf, raw.bin]
- {name: from-env, envs: [some.env], options: {labels: {l: "1"}, annotations: {note: "2"}, immutable: true}}
- {name: plain, options: {disableNameSuffixHash: true}}
secretGenerator:
- {name: keys, literals: [c=hidden], files: [app.conf]}
- {name: typed, type: kubernetes.io/basic-auth, literals: [username=u, password=p]}
generatorOptions: {labels: {all: generated}}
## app.conf
# one
two = 2\twith a tab
  three: "é"
## some.env
# nothing
A=1
B
 C= with blanks
D='x'
"""
MONITOR = """{apiVersion: v1, kind: Service, metadata: {name: hooks}}
---
apiVersion: example.test/v1
kind: Monitor
metadata: {name: hooks}
spec: {service: hooks, peers: [hooks, other], queue: jobs, agent: "agent:1"}
"""

SPARSE = """
apiVersion: v1
kind: Pod
metadata:
  name: NAME
  annotations:
  labels:
spec:
  nodeName: null
  subdomain: ~
  nodeSelector:
  securityContext: {runAsUser: }
  initContainers:
  tolerations:
  - key: a
    value:
  containers:
  - name: a
    image: box
    env:
    resources:
      limits:
"""
VERSIONS = """apiVersion: batch/v1beta1
kind: CronJob
metadata: {name: a}
spec: {jobTemplate: {spec: {template: {spec: {containers: [ITEM]}}}}}
---
{apiVersion: apps/v1beta1, kind: Deployment, metadata: {name: a}, spec: {template: {spec: {containers: [ITEM]}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: a}
spec: {volumes: [ITEM], resourceClaims: [ITEM], schedulingGates: [ITEM]}
"""

CASES = {
    "nothing but order": f"resources: [web.yaml, rights.yaml]\n{WEB}{RIGHTS}",
    "names": f"resources: [web.yaml, rights.yaml]\nnamePrefix: a-\nnameSuffix: -z{GENERATED}{WEB}{RIGHTS}",
    "namespace": f"resources: [web.yaml, rights.yaml]\nnamespace: prod{GENERATED}{WEB}{RIGHTS}",
    "both": f"resources: [web.yaml, rights.yaml]\nnamePrefix: a-\nnamespace: prod{GENERATED}{WEB}{RIGHTS}",
    "common labels": f"resources: [web.yaml]\ncommonLabels: {{team: red}}\ncommonAnnotations: {{note: 'yes'}}\n{WEB}",
    "labels": f"""resources: [web.yaml]
labels:
- {{pairs: {{a: "1"}}}}
- {{pairs: {{b: "2"}}, includeSelectors: true}}
- {{pairs: {{c: "3"}}, includeTemplates: true}}
- {{pairs: {{d: "4"}}, fields: [{{path: spec/extra/labels, create: true, kind: Service}}]}}
{WEB}""",
    "images and replicas": f"""resources: [web.yaml]
images:
- {{name: registry.test:5000/team/web, newTag: "2.0"}}
- {{name: nginx, newName: localhost/nginx, digest: "sha256:abc"}}
- {{name: busybox, newName: alpine}}
replicas: [{{name: web, count: 5}}]
{WEB}""",
    "strategic patches": f"""resources: [web.yaml]
patches:
- path: more.yaml
- patch: |-
    apiVersion: v1
    kind: Service
    metadata: {{name: web}}
    spec: {{ports: [{{port: 443, $patch: delete}}, {{port: 8080}}], selector: null}}
- target: {{kind: Deployment|Service, name: "w.*"}}
  patch: |-
    kind: Any
    metadata: {{name: any, annotations: {{patched: "true"}}}}
- target: {{kind: StorageClass}}
  patch: |-
    $patch: delete
    kind: StorageClass
    metadata: {{name: fast}}
{WEB}## more.yaml
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web, labels: {{app: null, tier: front}}}}
spec:
  replicas: 2
  template:
    spec:
      containers:
      - name: sidecar
        image: tool
      - name: web
        args: [c]
        ports: [{{containerPort: 53, protocol: UDP, name: dns}}, {{containerPort: 81}}]
        env: [{{name: Z, value: z}}, {{name: B, $patch: delete}}, {{name: A, value: "2"}}]
        resources: {{limits: {{cpu: 1, memory: null}}}}
      volumes:
      - $patch: replace
      - {{name: only, emptyDir: {{}}}}
""",
    "JSON patches": f"""resources: [web.yaml]
namePrefix: p-
patches:
- target: {{kind: Deployment, labelSelector: app=web}}
  patch: |-
    - {{op: replace, path: /spec/template/spec/containers/1/image, value: "nginx:2"}}
    - {{op: add, path: /spec/template/spec/containers/0/args/-, value: "yes"}}
    - {{op: remove, path: /spec/template/spec/volumes/1}}
- target: {{version: v1, kind: Service, name: web}}
  path: rename.json
patchesJson6902:
- target: {{version: v1, kind: ServiceAccount, name: robot}}
  patch: '[{{"op": "add", "path": "/metadata/labels", "value": {{"x": "1"}}}}]'
patchesStrategicMerge:
- |-
  apiVersion: v1
  kind: Service
  metadata: {{name: web}}
  spec: {{type: NodePort}}
{WEB}## rename.json
[{{"op": "replace", "path": "/metadata/name", "value": "front"}}]
""",
    "bases, components and merged generators": f"""resources: [base, more]
components: [part]
namePrefix: top-
configMapGenerator: [{{name: settings, behavior: merge, literals: [b=2, new=3]}}]
secretGenerator: [{{name: keys, behavior: replace, literals: [c=other]}}]
{WEB.replace("## web", "## base/web")}## base/kustomization.yaml
resources: [web.yaml]
nameSuffix: -base
configMapGenerator: [{{name: settings, literals: [a=1, b=1], options: {{labels: {{from: base}}}}}}]
secretGenerator: [{{name: keys, literals: [c=1, d=2]}}]
## more/Kustomization
namespace: other
resources: [one.yaml]
## more/one.yaml
apiVersion: v1
kind: List
items:
- {{apiVersion: v1, kind: ConfigMap, metadata: {{name: conf}}, data: {{a: yes, b: "1.10", n: "on"}}}}
- apiVersion: v1
  kind: Pod
  metadata: {{name: p, creationTimestamp: null}}
  spec: {{containers: [{{name: c, image: i, envFrom: [{{configMapRef: {{name: conf}}}}]}}]}}
- apiVersion: v1
  kind: ConfigMap
  metadata: {{name: tool, annotations: {{config.kubernetes.io/local-config: "true"}}}}
## part/kustomization.yaml
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
commonAnnotations: {{part: "1"}}
patches: [{{target: {{kind: Service}}, patch: '[{{"op": "add", "path": "/spec/type", "value": "NodePort"}}]'}}]
""",
    "replacements": f"""resources: [web.yaml]
configMapGenerator: [{{name: settings, literals: [host=front.test, port=8080]}}]
replacements:
- source: {{kind: ConfigMap, name: settings, fieldPath: data.host}}
  targets:
  - select: {{kind: Ingress}}
    fieldPaths: [spec.rules.0.host, "spec.tls.[secretName=keys].hosts.0"]
    options: {{create: true}}
- source: {{kind: ConfigMap, name: settings, fieldPath: data.port}}
  targets:
  - {{select: {{kind: Deployment}}, fieldPaths: ["spec.template.spec.containers.[name=web].env.[name=A].value"]}}
- source: {{kind: Service, name: web}}
  targets:
  - select: {{kind: Deployment, name: web}}
    fieldPaths: ["spec.template.spec.containers.*.image"]
    options: {{delimiter: "/", index: 0}}
- path: more.yaml
{WEB}## more.yaml
source: {{kind: ConfigMap, name: settings, fieldPath: metadata.name}}
targets:
- select: {{kind: Service}}
  reject: [{{name: none}}]
  fieldPaths: ["metadata.annotations.a\\\\.b/c"]
  options: {{create: true}}
""",
    "replacements that create maps": """resources: [service.yaml]
replacements:
- source: {kind: Service, fieldPath: metadata.name}
  targets:
  - select: {kind: Service}
    fieldPaths: ["metadata.annotations.[example.com/name]", "spec.selector.[app.test/name]", "spec.ports.[name=a].b"]
    options: {create: true}
## service.yaml
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: ClusterIP}}
""",
    "other kinds": f"""resources: [more.yaml]
namePrefix: x-
namespace: shop
commonLabels: {{l: "1"}}
images: [{{name: busybox, newTag: v2}}, {{name: db, digest: "sha256:00"}}]
replicas: [{{name: db, count: 3}}]
configMapGenerator: [{{name: settings, literals: [x=1]}}]
secretGenerator: [{{name: keys, literals: [x=1]}}]
{MORE}""",
    "two with one name": "resources: [one, two]\n"
    + "".join(
        f"""## {name}/kustomization.yaml
namePrefix: {name}-
resources: [a.yaml]
configMapGenerator: [{{name: settings, literals: [x={name}]}}]
## {name}/a.yaml
apiVersion: v1
kind: Pod
metadata: {{name: p}}
spec: {{containers: [{{name: c, image: i, envFrom: [{{configMapRef: {{name: settings}}}}]}}]}}
"""
        for name in ("one", "two")
    ),
    "values as they are typed": """resources: [a.yaml]
## a.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: a, labels: {}, annotations: {at: 2024-01-01, on: "on"}}
data:
  yes: yes
  float: 1.10
  whole: 2.0
  octal: 0755
  new: 0o17
  hex: 0x1F
  power: 1e3
  big: 12345678901234567890
  under: 1_000
  tilde: ~
  time: 12:30
  upper: TRUE
  windows: "a\\r\\nb"
  folded: >
    one
    two
  kept: |+
    end

  tab: "\\tx"
  long: "a line of many words that is longer than the eighty characters at which
    kustomize breaks lines, so that it is broken where a blank is: \\u00e9"
  long-and-quoted: 'it says: "a line of many words that is longer than the eighty characters"
    and it: is quoted'
  unbroken: https://example.test/a/very/long/address/without/any/blank/at/which/it/could/be/broken/at/all
""",
    "as they are gathered": f"resources: [web.yaml]\nsortOptions: {{order: fifo}}\n{WEB}",
    "configurations of a base": f"""resources: [base]
namePrefix: shop-
nameSuffix: -v2
namespace: shop
commonLabels: {{app: shop}}
commonAnnotations: {{note: "1"}}
labels: [{{pairs: {{tier: back}}}}]
images: [{{name: agent, newTag: "2"}}]
replicas: [{{name: hooks, count: 4}}]
## base/kustomization.yaml
resources: [objects.yaml]
configurations: [fields.yaml, empty.yaml]
## base/empty.yaml
# nothing yet
## base/fields.yaml
nameReference:
- {{kind: Service, version: v1, fieldSpecs: [{{kind: Monitor, path: spec/service}}, {{path: spec/peers}}]}}
namespace: [{{kind: Monitor, path: spec/in/namespace, create: true}}]
namePrefix: [{{kind: Monitor, path: spec/queue}}]
commonLabels: [{{kind: Monitor, path: spec/selector, create: true}}]
labels: [{{kind: Monitor, path: spec/podLabels, create: true}}]
commonAnnotations: [{{kind: Monitor, path: spec/notes, create: true}}]
images: [{{kind: Monitor, path: spec/agent}}]
replicas: [{{kind: Monitor, path: spec/size, create: true}}]
## base/objects.yaml
{MONITOR}""",
    "a configuration displaces a default": f"""resources: [objects.yaml]
namePrefix: shop-
configurations: [fields.yaml]
## fields.yaml
namePrefix: [{{kind: Monitor, path: metadata/name}}]
## objects.yaml
{MONITOR}""",
    "vars": """resources: [base]
namePrefix: shop-
namespace: shop
## base/kustomization.yaml
resources: [objects.yaml]
configurations: [fields.yaml]
vars:
- {name: NAME, objref: {apiVersion: v1, kind: Service, name: db}}
- {name: IN, objRef: {version: v1, kind: Service, name: db}, fieldRef: {fieldpath: metadata.namespace}}
- {name: PORT, objref: {apiVersion: v1, kind: Service, name: db}, fieldref: {fieldPath: "spec.ports[0].port"}}
## base/fields.yaml
varReference: [{kind: Pod, path: spec/hostname}, {kind: Pod, path: spec/containers/ports/containerPort}]
## base/objects.yaml
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {ports: [{port: 5432}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: p, annotations: {ca: $(IN)/$(NAME), port: $(PORT), number: 1, flag: true}}
spec:
  hostname: $(NAME)
  subdomain: $(NAME)
  containers:
  - name: c
    args: ["$(NAME).$(IN):$(PORT)", "$$(NAME) $$ $(OTHER) $HOME $( $", "*"]
    ports: [{containerPort: $(PORT)}]
""",
    "built-in transformers and generators": f"""resources: [web.yaml]
patches: [{{path: nothing.yaml}}]
generators:
- |-
  apiVersion: builtin
  kind: ConfigMapGenerator
  metadata: {{name: settings}}
  literals: [b=1]
transformers:
- steps.yaml
- names
## nothing.yaml
# no patch yet
## names/kustomization.yaml
resources: [names.yaml]
namespace: shop
## names/names.yaml
apiVersion: builtin
kind: NamespaceTransformer
metadata: {{name: a}}
unsetOnly: true
setRoleBindingSubjects: allServiceAccounts
---
{{apiVersion: builtin, kind: PrefixSuffixTransformer, metadata: {{name: a}}, prefix: a-, suffix: -z,
  fieldSpecs: [{{path: metadata/name}}]}}
## steps.yaml
{{apiVersion: builtin, kind: LabelTransformer, metadata: {{name: a}}, labels: {{a: b}},
  fieldSpecs: [{{path: metadata/labels, create: true, kind: Service}}]}}
---
{{apiVersion: builtin, kind: AnnotationsTransformer, metadata: {{name: a}}, annotations: {{a: b}},
  fieldSpecs: [{{path: spec/template/metadata/annotations, create: true, kind: Deployment}}]}}
---
{{apiVersion: builtin, kind: ImageTagTransformer, metadata: {{name: a}}, imageTag: {{name: nginx, newTag: v2}}}}
---
{{apiVersion: builtin, kind: ReplicaCountTransformer, metadata: {{name: a}}, replica: {{name: web, count: 3}},
  fieldSpecs: [{{path: spec/replicas, create: true, kind: Deployment}}]}}
---
{{apiVersion: builtin, kind: PatchTransformer, metadata: {{name: a}}, target: {{kind: Service}},
  patch: '[{{"op": "add", "path": "/spec/type", "value": "NodePort"}}]'}}
---
{{apiVersion: builtin, kind: PatchJson6902Transformer, metadata: {{name: a}}, target: {{name: high}},
  jsonOp: '[{{"op": "add", "path": "/globalDefault", "value": true}}]'}}
---
{{apiVersion: builtin, kind: PatchStrategicMergeTransformer, metadata: {{name: a}},
  patches: "{{apiVersion: v1, kind: ServiceAccount, metadata: {{name: robot, labels: {{c: d}}}}}}"}}
---
apiVersion: builtin
kind: ReplacementTransformer
metadata: {{name: a}}
replacements:
- source: {{kind: Service}}
  targets:
  - {{select: {{kind: Deployment}}, fieldPaths: [spec.x], options: {{create: true, delimiter: ",", index: -1}}}}
{WEB}""",
    "unset namespaces only": """
resources: [objects.yaml]
transformers: [namespace.yaml]
## namespace.yaml
{apiVersion: builtin, kind: NamespaceTransformer, metadata: {name: a, namespace: shop}, unsetOnly: true}
## objects.yaml
{apiVersion: v1, kind: ConfigMap, metadata: {name: kept, namespace: other}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: moved}}
""",
    "a component by itself": """
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator: [{name: extra, literals: [a=b]}]
""",
    "keys without a value": f"""
resources: [objects.yaml]
images: [{{name: box, newTag: v2}}]
patches:
- patch: '{{"apiVersion": "v1", "kind": "Pod", "metadata": {{"name": "merged"}}, "spec": {{"hostname": "a"}}}}'
- {{target: {{name: converted}}, patch: '[{{"op": "add", "path": "/metadata/annotations/owner", "value": 1}}]'}}
- patch: '{{"apiVersion": "v1", "kind": "Pod", "metadata": {{"name": "converted"}}, "spec": {{"hostname": "a"}}}}'
## objects.yaml
{"---".join(SPARSE.replace("NAME", name) for name in ("untouched", "merged", "converted"))}""",
    "labels and annotations as text": """
resources: [objects.yaml]
patches:
- {target: {name: targeted}, path: patch.yaml}
- {path: patch.yaml}
## patch.yaml
{apiVersion: v1, kind: Pod, metadata: {name: named, labels: {a: 1, b: null}, annotations: {a: null, e: 1.10}}}
## objects.yaml
{apiVersion: v1, kind: Pod, metadata: {name: named, labels: {b: c}, annotations: {a: b, b: 1.10, c: ~, d: 0x10}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: targeted, labels: {b: c}, annotations: {a: b}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: empty, labels: {}, annotations: {}}}
""",
    "replacements copy text": """
resources: [objects.yaml]
replacements:
- source: {name: a, fieldPath: spec.empty}
  targets: [{select: {name: a}, fieldPaths: [spec.text, spec.flow.a, block.a], options: {create: true}}]
- source: {name: a, fieldPath: spec.version}
  targets: [{select: {name: a}, fieldPaths: [spec.tag, spec.new, metadata.annotations.v], options: {create: true}}]
- source: {name: a, fieldPath: spec.port}
  targets: [{select: {name: a}, fieldPaths: [spec.number, spec.ports.0, spec.more.port], options: {create: true}}]
- sourceValue: "true"
  targets: [{select: {name: a}, fieldPaths: [spec.flag, metadata.annotations.number]}]
## objects.yaml
apiVersion: example.test/v1
kind: Thing
metadata: {name: a, annotations: {number: 1}}
spec: {empty: "", text: a, version: 1.10, tag: a, port: "80", number: 1, flag: false}
""",
    "a block at the end of an inline patch": """
configMapGenerator: [{name: a, literals: [a=b]}]
patches:
- {target: {name: a}, patch: "- op: add\\n  path: /data/new\\n  value: |\\n    text\\n"}
patchesJson6902:
- {target: {name: a}, patch: "- op: add\\n  path: /data/old\\n  value: |\\n    text\\n"}
""",
    "references from other groups": """
namePrefix: x-
resources: [objects.yaml]
secretGenerator: [{name: keys}]
## objects.yaml
{apiVersion: v1, kind: Service, metadata: {name: web}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {rules: [{backendRefs: [{name: web}]}]}
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: function}
spec: {template: {spec: {containers: [{env: [{valueFrom: {secretKeyRef: {name: keys}}}]}]}}}
""",
    "lists of old and new versions": f"""
resources: [objects.yaml]
patches: [{{path: patch.yaml}}]
## objects.yaml
{VERSIONS.replace("ITEM", "{name: a}")}## patch.yaml
{VERSIONS.replace("ITEM", "{name: b}")}""",
}
