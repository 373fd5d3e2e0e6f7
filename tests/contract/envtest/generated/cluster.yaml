# Valid objects that test_generated_requests.py changes: networking, storage, devices and policies.
- apiVersion: v1
  kind: Service
  metadata: {name: public}
  spec:
    type: NodePort
    selector: {role: api}
    ipFamilies: [IPv4]
    ipFamilyPolicy: PreferDualStack
    ports: [{name: tcp, port: 53, appProtocol: dns}, {name: udp, port: 53, protocol: UDP}]
- {apiVersion: v1, kind: Service, metadata: {name: peers}, spec: {clusterIP: None, clusterIPs: [None], ports: [{port: 7}]}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: six}
  addressType: IPv6
  endpoints: [{addresses: ["fd00::2"], hints: {forNodes: [{name: bow}]}}]
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: sea}
  spec:
    defaultBackend: {resource: {apiGroup: sea.example, kind: Bucket, name: static}}
    rules:
    - {host: "*.sea.example", http: {paths: [{path: /, pathType: Exact, backend: {service: {name: api, port: {name: tls}}}}]}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: out}
  spec: {egress: [{to: [{ipBlock: {cidr: "fd00::/16", except: ["fd00:1::/32"]}}], ports: [{port: dns}]}]}
- {apiVersion: v1, kind: Secret, metadata: {name: login}, type: kubernetes.io/basic-auth, immutable: true, data: {password: a25hcnI=}}
- {apiVersion: v1, kind: Secret, metadata: {name: pull}, type: kubernetes.io/dockerconfigjson, data: {.dockerconfigjson: e30=}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: hold}
  spec:
    accessModes: [ReadWriteOncePod]
    resources: {requests: {storage: 5G}}
    volumeName: hold
    volumeAttributesClassName: dry
    dataSourceRef: {apiGroup: sea.example, kind: Backup, name: old}
  status: {phase: Bound, currentVolumeAttributesClassName: dry}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: hold}
  spec:
    accessModes: [ReadOnlyMany]
    capacity: {storage: 5G}
    volumeAttributesClassName: dry
    csi: {driver: sea.example, volumeHandle: one, nodeStageSecretRef: {name: keys, namespace: port}}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: dry}, provisioner: sea.example/disk, reclaimPolicy: Retain}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: inline}
  spec:
    attacher: sea.example
    nodeName: bow
    source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: sea.example, volumeHandle: one}}}
  status: {attached: false, attachError: {message: wet, errorCode: 3}}
- apiVersion: v1
  kind: Node
  metadata: {name: bow}
  spec: {podCIDRs: [10.7.0.0/24, "fd00:7::/64"], taints: [{key: wet, effect: NoExecute}]}
- apiVersion: v1
  kind: ResourceQuota
  metadata: {name: urgent, namespace: kube-public}
  spec: {hard: {pods: "3"}, scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [urgent]}]}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: helm}, spec: {renewTime: "2020-03-04T05:06:07.000000Z"}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: crew}
  roleRef: {kind: Role, name: pilot}
  subjects: [{kind: Group, name: crew}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: never-called}
  webhooks:
  - name: rafts.sea.example
    sideEffects: NoneOnDryRun
    admissionReviewVersions: [v1beta1]
    clientConfig: {url: "https://127.0.0.1/rafts"}
    rules: [{operations: ["*"], apiGroups: [absent.example], apiVersions: ["*"], resources: [rafts/*, "*/scale"]}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: audit}
  spec: {policyName: absent, validationActions: [Audit], paramRef: {selector: {}, parameterNotFoundAction: Allow}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  metadata: {name: strict}
  spec: {type: Limited, limited: {limitResponse: {type: Reject}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: deck}
  spec:
    driver: sea.example
    allNodes: true
    pool: {name: deck/aft, resourceSliceCount: 1}
    devices: [{name: winch, attributes: {sea.example/firmware: {version: 1.2.3}}}]
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: {name: winch}
  spec: {devices: {requests: [{name: any, firstAvailable: [{name: big, deviceClassName: winch, count: 2}]}]}}
  status:
    allocation: {devices: {results: [{request: any/big, driver: sea.example, pool: deck, device: winch}]}}
    reservedFor: [{resource: pods, name: gated, uid: one}]
    devices: [{driver: sea.example, pool: deck, device: winch, networkData: {interfaceName: eth1, ips: [192.0.2.5/24]}}]
