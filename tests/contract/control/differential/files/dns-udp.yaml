---
{apiVersion: v1, kind: Service, metadata: {name: dns}, spec: {clusterIP: None, ports: [{name: udp, port: 53, protocol: UDP}]}}
