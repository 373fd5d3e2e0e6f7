# Valid objects that test_generated_requests.py changes: a CustomResourceDefinition, and an object of its kind.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: boats.stored.example}
  spec:
    group: stored.example
    scope: Cluster
    names: {kind: Boat, plural: boats}
    versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            crew: {type: integer, format: int32, minimum: 1, default: 4, x-kubernetes-validations: [{rule: self > 1}]}
            draft: {type: number, multipleOf: 0.1}
            trip: {type: string, format: duration}
            built: {type: string, format: date-time}
            berth: {x-kubernetes-int-or-string: true}
            cargo: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
            radio:
              type: object
              properties: {mode: {type: string}, peer: {type: string, nullable: true}}
              oneOf:
              - properties: {mode: {not: {enum: [ip]}}}
              - properties: {mode: {enum: [ip]}, peer: {format: ipv6}}
            sails:
              type: array
              x-kubernetes-list-type: map
              x-kubernetes-list-map-keys: [mast]
              items: {type: object, required: [mast], properties: {mast: {type: string}}}
- apiVersion: stored.example/v1
  kind: Boat
  metadata: {name: skiff}
  crew: 6
  draft: 0.5
  trip: 3h
  built: "2020-03-04T05:06:07Z"
  berth: east
  cargo: {apiVersion: v1, kind: Crate, metadata: {labels: {load: fish}}, spec: {tons: 2}}
  radio: {mode: ip, peer: "fd00::1"}
  sails: [{mast: main}]
