# Objects that were valid before their schema became stricter. The format is that of managed_fields.yaml.
- path: /apis/a.test/v1/namespaces/default/things/by-schema
  type: {apiVersion: a.test/v1, kind: Thing}
  steps:
  - &anything [a, schema, {spec: &free {type: object, x-kubernetes-preserve-unknown-fields: true}, status: *free}]
  - - a
    - create
    - &old
      spec:
        text: bad
        map: {a: bad}
        atomic: [bad]
        set: [bad]
        keyed: [{key: a, text: bad}, {key: b, text: bad}]
        part: {text: x}
  - - a
    - schema
    - spec:
        type: object
        properties:
          other: {type: integer}
          text: &enum {type: string, enum: [good]}
          map: {type: object, additionalProperties: *enum}
          atomic: {type: array, items: *enum}
          set: {type: array, x-kubernetes-list-type: set, items: *enum}
          keyed:
            type: array
            maxItems: 1
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [key]
            items: {type: object, required: [key], properties: {key: {type: string}, text: *enum}}
          part: {type: object, required: [number], properties: {text: {type: string}, number: {type: integer}}}
      status: *free
  - [a, merge, {metadata: {labels: {a: b}}}]
  - [a, merge, {spec: {other: 1, map: {b: good}}}]
  - [a, merge, {spec: {keyed: [{key: b, text: bad}, {key: a, text: bad}]}}]
  - [a, merge, {spec: {keyed: [{key: b, text: bad}, {key: a, text: good}]}}]
  - [a, merge, {spec: {keyed: [{key: a, text: bad}]}}]
  - [a, merge, {spec: {keyed: [{key: c, text: bad}]}}]
  - [a, merge, {spec: {atomic: [bad, good], set: [bad, good]}}]
  - [a, merge, {spec: {text: worse, map: {c: bad}}}]
  - [a, merge, {spec: {part: {text: z}}}]
  - [a, merge/status, {status: {ready: true}}]
  - [a, merge, {spec: {set: [good, good]}}]

- path: /apis/a.test/v1/namespaces/default/things/by-rules
  type: {apiVersion: a.test/v1, kind: Thing}
  steps:
  - *anything
  - [a, create, *old]
  - - a
    - schema
    - spec:
        type: object
        properties:
          other: {type: integer, maximum: 5}
          text: &rule {type: string, maxLength: 9, x-kubernetes-validations: [{rule: self == "good"}]}
          map: {type: object, additionalProperties: *rule}
          atomic: {type: array, items: *rule}
          set: {type: array, x-kubernetes-list-type: set, items: *rule}
          keyed:
            type: array
            x-kubernetes-list-type: map
            x-kubernetes-list-map-keys: [key]
            items: {type: object, required: [key], properties: {key: {type: string}, text: *rule}}
  - [a, merge, {spec: {other: 1}}]
  - [a, merge, {spec: {keyed: [{key: c, text: good}, {key: b, text: bad}]}}]
  - [a, merge, {spec: {atomic: [bad, good], set: [bad, good]}}]
  - [a, merge, {spec: {text: worse, map: {b: bad}, other: 6}}]
  - [a, merge, {spec: {text: much-too-long}}]

- path: /apis/a.test/v1/namespaces/default/things/transitions
  type: {apiVersion: a.test/v1, kind: Thing}
  steps:
  - - a
    - schema
    - spec:
        type: object
        properties:
          other: {type: integer}
          counter: {type: integer, x-kubernetes-validations: [{rule: self != oldSelf}]}
          level:
            type: integer
            x-kubernetes-validations:
            - {rule: "oldSelf.hasValue() ? self > oldSelf.value() : self == 0", optionalOldSelf: true}
  - [a, create, {spec: {level: 1, counter: 1}}]
  - [a, create, {spec: {level: 0, counter: 1}}]
  - [a, merge, {spec: {other: 1}}]
  - [a, merge, {spec: {level: 1, counter: 2}}]

- path: /apis/a.test/v1/namespaces/default/things/duplicates
  type: {apiVersion: a.test/v1, kind: Thing}
  steps:
  - *anything
  - [a, create, {spec: {set: [a, a]}}]
  - [a, schema, {spec: {type: object, properties: {set: {type: array, x-kubernetes-list-type: set, items: {type: string}}}}}]
  - [a, merge, {spec: {set: [a, a, b, b]}}]
