object:
  apiVersion: storage.k8s.io/v1
  kind: CSIDriver
  metadata: {name: disks.example.com}
  spec: {}
change:
  spec: {podInfoOnMount: true}
refused:
  spec.fsGroupPolicy:
    spec: {fsGroupPolicy: Some}
  spec.volumeLifecycleModes:
    spec:
      volumeLifecycleModes: [Brief]
  spec.tokenRequests[1].audience:
    spec:
      tokenRequests:
      - {audience: a}
      - {audience: a}
  spec.tokenRequests[0].expirationSeconds:
    spec:
      tokenRequests:
      - {expirationSeconds: 5}
fixed:
  spec.attachRequired:
    spec: {attachRequired: false}
---
object:
  apiVersion: storage.k8s.io/v1
  kind: CSINode
  metadata: {name: n1}
  spec:
    drivers:
    - name: disks.example.com
      nodeID: a
      topologyKeys: [zone]
change:
  spec:
    drivers:
    - name: disks.example.com
      nodeID: a
      topologyKeys: [zone]
      allocatable: {count: 3}
refused:
  spec.drivers[0].nodeID:
    spec:
      drivers:
      - {name: x}
fixed:
  spec.drivers:
    spec:
      drivers:
      - {name: disks.example.com, nodeID: b}
---
object:
  apiVersion: storage.k8s.io/v1
  kind: CSIStorageCapacity
  metadata: {name: c}
  storageClassName: fast
  capacity: 1Gi
change: {capacity: 2Gi}
refused:
  capacity: {capacity: '-1'}
  storageClassName: {storageClassName: A B}
fixed:
  storageClassName: {storageClassName: slow}
---
object:
  apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: a}
  spec:
    attacher: disks.example.com
    nodeName: n1
    source: {persistentVolumeName: v}
status: {attached: true}
refused:
  spec.source:
    spec:
      source: {persistentVolumeName: null}
fixed:
  spec:
    spec: {nodeName: n2}
---
object:
  apiVersion: storage.k8s.io/v1
  kind: VolumeAttributesClass
  metadata: {name: gold}
  driverName: disks.example.com
  parameters: {iops: '100'}
refused:
  parameters: {parameters: null}
  driverName: {driverName: ''}
fixed:
  parameters:
    parameters: {iops: '5'}
