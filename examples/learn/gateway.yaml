apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: main
spec:
  gatewayClassName: knarr
  listeners:
  - {name: http, protocol: HTTP, port: 80}
