# The objects for kubectl's templates. They also have fields of Services, Secrets, Deployments and Nodes, so that the
# templates of public scripts find something in them.
- apiVersion: v1
  kind: Pod
  data: {password: c2VjcmV0, token: dG9rZW4=, ca.crt: Y2E=, tls.crt: dGxz}
  metadata:
    annotations: {note: "a <b> & \"c\""}
    creationTimestamp: "2026-01-31T12:00:00Z"
    labels: {a.b/c: dotted, app: shop}
    name: web
    namespace: default
    ownerReferences: [{kind: ReplicaSet, name: owner}]
  spec:
    activeDeadlineSeconds: 86400000
    clusterIP: 10.96.0.7
    containers:
      - args: [serve, --port=80]
        env: [{name: A, value: "1"}]
        image: shop:1
        name: web
        ports: [{containerPort: 80, name: http}, {containerPort: 443}]
        resources: {requests: {cpu: 100m, memory: 1Gi}}
      - {image: "proxy:2", name: proxy}
    hostNetwork: true
    nodeName: node-1
    ports: [{name: http, nodePort: 30080, port: 80}, {name: https, nodePort: 30443, port: 443}]
    priority: 0
    replicas: 2
    securityContext: {}
    template: {spec: {containers: [{image: "shop:1", name: web}]}}
    tolerations: []
  status:
    addresses: [{address: 192.0.2.1, type: InternalIP}, {address: node-1, type: Hostname}]
    conditions:
      - {lastProbeTime: null, status: "True", type: Ready}
      - {status: "False", type: Available}
    containerStatuses: [{name: web, ready: true, restartCount: 3, state: {running: {}}}]
    loadBalancer: {ingress: [{ip: 192.0.2.7}]}
    phase: Running
    podIP: 10.244.0.5
- apiVersion: v1
  kind: Pod
  metadata:
    annotations: {note: "café\tau\nlait"}
    labels: {app: db}
    name: worker-0
    namespace: default
  spec:
    containers: [{args: [run], image: "db:3", name: db, ports: [{containerPort: 5432}]}]
    priority: 100
    tolerations: [{operator: Exists}]
  status:
    conditions: [{status: "False", type: Ready}]
    phase: Pending
