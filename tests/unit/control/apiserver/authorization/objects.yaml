# The cluster to which the requests go. Node n1 runs the pods own and mirror; n2 runs other.
- {apiVersion: v1, kind: Namespace, metadata: {name: a}}
- {apiVersion: v1, kind: Namespace, metadata: {name: b}}
- {apiVersion: v1, kind: Namespace, metadata: {name: base, labels: {pod-security.kubernetes.io/enforce: baseline}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: strict, labels: {pod-security.kubernetes.io/enforce: restricted}}}
- apiVersion: v1
  kind: Namespace
  metadata:
    name: pinned
    labels: {pod-security.kubernetes.io/enforce: baseline, pod-security.kubernetes.io/enforce-version: v1.33}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: a, name: default}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: b, name: default}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: base, name: default}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: strict, name: default}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: pinned, name: default}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: a, name: robot}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {namespace: a, name: boss}}
- {apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {taints: [{key: untrusted, effect: NoSchedule}]}}
- {apiVersion: v1, kind: Node, metadata: {name: n2}}
- {apiVersion: v1, kind: Node, metadata: {name: old}, status: {nodeInfo: {kubeletVersion: v1.36.0-knarr}}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: a, name: mounted}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: a, name: variable}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: a, name: pull}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: a, name: unused}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: a, name: late}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: b, name: mounted}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: b, name: stage}}
- {apiVersion: v1, kind: Secret, metadata: {namespace: b, name: expand}}
- {apiVersion: v1, kind: ConfigMap, metadata: {namespace: a, name: mounted}}
- {apiVersion: v1, kind: ConfigMap, metadata: {namespace: a, name: unused}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec:
    capacity: {storage: 1Gi}
    accessModes: [ReadWriteOnce]
    claimRef: {namespace: a, name: data}
    csi:
      driver: disks.example
      volumeHandle: one
      nodeStageSecretRef: {namespace: b, name: stage}
      controllerExpandSecretRef: {namespace: b, name: expand}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: foreign}
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], claimRef: {namespace: b, name: data}, hostPath: {path: /x}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {namespace: a, name: data}
  spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: disk}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {namespace: a, name: greedy}, spec: {<<: *claim, volumeName: foreign}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {namespace: b, name: data}, spec: {<<: *claim, volumeName: foreign}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {namespace: a, name: fresh, annotations: {volume.kubernetes.io/selected-node: n1}}
  spec: {<<: *claim, volumeName: ""}
- apiVersion: storage.k8s.io/v1
  kind: CSIDriver
  metadata: {name: disks.example}
  spec: {tokenRequests: [{audience: disks}]}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: to-n1}
  spec: {attacher: disks.example, nodeName: n1, source: {persistentVolumeName: disk}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: to-n2}
  spec: {attacher: disks.example, nodeName: n2, source: {persistentVolumeName: foreign}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {namespace: kube-node-lease, name: n2}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: of-n2}
  spec: {driver: gpu.example, nodeName: n2, pool: {name: p, generation: 1, resourceSliceCount: 1}}
- apiVersion: v1
  kind: Pod
  metadata: {namespace: a, name: own}
  spec:
    nodeName: n1
    serviceAccountName: robot
    imagePullSecrets: [{name: pull}]
    containers:
    - {name: c, image: i, env: [{name: V, valueFrom: {secretKeyRef: {name: variable, key: k}}}]}
    volumes:
    - {name: s, secret: {secretName: mounted}}
    - {name: o, secret: {secretName: optional, optional: true}}
    - {name: p, projected: {sources: [{configMap: {name: mounted}}, {serviceAccountToken: {path: t, audience: vault}}]}}
    - {name: d, persistentVolumeClaim: {claimName: data}}
    - {name: g, persistentVolumeClaim: {claimName: greedy}}
- apiVersion: v1
  kind: Pod
  metadata: {namespace: b, name: other}
  spec:
    nodeName: n2
    containers: [{name: c, image: i}]
    volumes: [{name: s, secret: {secretName: mounted}}, {name: d, persistentVolumeClaim: {claimName: data}}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: role-writer}
  rules:
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles, clusterrolebindings]
    verbs: [create, get, patch]
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  - {nonResourceURLs: [/logs/*], verbs: [get]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: trusted-writer}
  rules:
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], verbs: [create, escalate]}
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterrolebindings], verbs: [create]}
  - {apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], verbs: [bind], resourceNames: [view, later]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: actor}
  rules:
  - {apiGroups: [""], resources: [users], verbs: [impersonate], resourceNames: [viewer, "system:anonymous"]}
  - {apiGroups: [""], resources: [groups], verbs: [impersonate], resourceNames: [guests]}
  - {apiGroups: [authentication.k8s.io], resources: [uids], verbs: [impersonate], resourceNames: ["7"]}
  - {apiGroups: [authentication.k8s.io], resources: [userextras/scopes], verbs: [impersonate], resourceNames: [read]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: one-secret}
  rules: [{apiGroups: [""], resources: [secrets], verbs: [get, list, create], resourceNames: [unused, wished]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: boss}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
  subjects: [{kind: ServiceAccount, namespace: a, name: boss}]
