# The objects that all histories share, by their plural.
customresourcedefinitions:
  metadata: {name: herds.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: herds, kind: Herd}
    versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
      subresources:
        scale:
          specReplicasPath: .spec.replicas
          statusReplicasPath: .status.replicas
          labelSelectorPath: .status.selector
configmaps:
  metadata: {name: cluster-info, namespace: kube-public}
  data: {kubeconfig: any text}
csidrivers:
  metadata: {name: csi.example.com}
  spec: {attachRequired: true}
# As in a cluster of kubeadm, holders of a bootstrap token may request the client certificate of a node.
clusterroles:
  metadata: {name: joining}
  rules:
  - apiGroups: [certificates.k8s.io]
    resources: [certificatesigningrequests, certificatesigningrequests/nodeclient]
    verbs: [create]
clusterrolebindings:
  metadata: {name: joining}
  roleRef: {kind: ClusterRole, name: joining}
  subjects: [{kind: Group, name: 'system:bootstrappers'}]
