object:
  apiVersion: networking.k8s.io/v1
  kind: ServiceCIDR
  metadata: {name: more}
  spec:
    cidrs: [10.97.0.0/24]
status:
  conditions:
  - {type: Ready, status: 'False', lastTransitionTime: '2026-01-01T00:00:00Z', reason: Unused, message: ''}
refused:
  spec.cidrs[0]:
    spec:
      cidrs: [10.97.0.1/24]
  spec.cidrs:
    spec:
      cidrs: [10.97.0.0/24, 10.98.0.0/24]
fixed:
  spec.cidrs[0]:
    spec:
      cidrs: [10.98.0.0/24]
---
object:
  apiVersion: networking.k8s.io/v1
  kind: IPAddress
  metadata: {name: 'fe80::42:1dff:fe84:f9e2'}
  spec:
    parentRef: {group: example.com, resource: balancers, namespace: default, name: web}
refused:
  metadata.name:
    metadata: {name: 'fe80:0::42:1dff:fe84:f9e2'}
  spec.parentRef.name:
    spec:
      parentRef: {name: ''}
fixed:
  spec.parentRef:
    spec:
      parentRef: {name: other}
