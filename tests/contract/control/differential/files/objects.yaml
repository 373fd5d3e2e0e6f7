# Every scenario starts with these objects. NS stands for its namespace.
{apiVersion: v1, kind: ConfigMap, metadata: {name: a, labels: {tier: front, run: NS}}, data: {key: "1"}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: b, labels: {tier: back}, annotations: {note: old}}, data: {key: "2"}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}
---
apiVersion: v1
kind: Pod
metadata: {name: bound, labels: {tier: front}}
spec: {nodeName: NS-1, automountServiceAccountToken: false, containers: [{name: c, image: i}], volumes: [{name: e, emptyDir: {}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {tier: front}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: i, ports: [{containerPort: 80}], env: [{name: A, value: "1"}]}, {name: d, image: j}]}
---
{apiVersion: v1, kind: Service, metadata: {name: front, labels: {tier: front}}, spec: {clusterIP: None, selector: {app: web}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: read, labels: {tier: front}}
roleRef: {kind: Role, name: reader}
---
{apiVersion: v1, kind: Node, metadata: {name: NS-1, labels: {pool: one}}, spec: {taints: [{key: old, value: "1", effect: NoSchedule}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: NS-2, labels: {pool: two}}}
