apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: shop
spec:
  parentRefs:
  - name: main
  rules:
  - backendRefs:
    - {name: web, port: 80, weight: 90}
    - {name: canary, port: 80, weight: 10}
