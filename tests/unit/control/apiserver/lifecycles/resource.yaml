object:
  apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  metadata: {name: gpus}
  spec:
    selectors:
    - cel: {expression: device.driver == 'gpus.example.com'}
    config:
    - opaque:
        driver: gpus.example.com
        parameters: {speed: 1}
change:
  spec: {selectors: null}
refused:
  spec.selectors[0].cel.expression:
    spec:
      selectors:
      - cel: {}
  spec.config[0].opaque:
    spec:
      config:
      - {}
---
object:
  apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: {name: gpu}
  spec:
    devices:
      requests:
      - name: gpu
        exactly: {deviceClassName: gpus}
status:
  allocation:
    devices:
      results:
      - {request: gpu, driver: gpus.example.com, pool: n1, device: gpu-0}
refused:
  spec.devices.requests[0]:
    spec:
      devices:
        requests:
        - name: b
          exactly: {deviceClassName: gpus}
          firstAvailable:
          - {name: c, deviceClassName: gpus}
  spec.devices.requests[0].exactly.count:
    spec:
      devices:
        requests:
        - name: a
          exactly: {deviceClassName: gpus, allocationMode: All, count: 2}
  spec.devices.constraints[0].requests[0]:
    spec:
      devices:
        constraints:
        - requests: [other]
          matchAttribute: a.example.com/b
fixed:
  spec:
    spec:
      devices:
        requests:
        - name: b
          exactly: {deviceClassName: gpus}
---
object:
  apiVersion: resource.k8s.io/v1
  kind: ResourceClaimTemplate
  metadata: {name: gpu}
  spec:
    spec:
      devices:
        requests:
        - name: gpu
          exactly: {deviceClassName: gpus}
refused:
  spec.spec.devices.requests[0].name:
    spec:
      spec:
        devices:
          requests:
          - exactly: {}
fixed:
  spec:
    spec:
      metadata:
        labels: {a: b}
---
object:
  apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: s}
  spec:
    driver: gpus.example.com
    nodeName: n1
    pool: {name: n1, generation: 1, resourceSliceCount: 1}
    devices:
    - name: gpu-0
      attributes:
        model: {string: fast}
      capacity:
        memory: {value: 8Gi}
change:
  spec:
    devices:
    - {name: gpu-1}
refused:
  spec:
    spec: {allNodes: true}
  spec.devices[1]:
    spec:
      devices:
      - {name: a}
      - {name: a}
  spec.devices[0].attributes[a]:
    spec:
      devices:
      - name: a
        attributes:
          a: {int: 1, bool: true}
fixed:
  spec.driver:
    spec: {driver: other.example.com}
---
object:
  apiVersion: resource.k8s.io/v1
  kind: DeviceTaintRule
  metadata: {name: broken}
  spec:
    deviceSelector: {driver: gpus.example.com, pool: n1, device: gpu-0}
    taint: {key: example.com/broken, effect: NoSchedule}
change:
  spec:
    taint: {value: fan}
status:
  conditions:
  - {type: EvictionInProgress, status: "False", reason: Done, message: "", lastTransitionTime: "2026-01-01T00:00:00Z"}
refused:
  spec.deviceSelector.device:
    spec:
      deviceSelector: {device: No_Name}
  spec.taint.effect:
    spec:
      taint: {effect: PreferNoSchedule}
