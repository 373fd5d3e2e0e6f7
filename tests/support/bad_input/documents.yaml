# Valid documents for the parsers to get damaged copies of.
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web, namespace: shop, labels: {app: web}, annotations: {note: x}}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      strategy: {rollingUpdate: {maxSurge: 50%, maxUnavailable: 1}}
      template:
        metadata: {labels: {app: web}}
        spec:
          tolerations: [{key: gpu, operator: Equal, value: "1", effect: NoExecute, tolerationSeconds: 5}]
          hostAliases: [{ip: 192.0.2.1, hostnames: [db]}]
          volumes: [{name: settings, configMap: {name: settings, defaultMode: 420}}]
          containers:
            - name: web
              image: web:2
              ports: [{containerPort: 8000, name: http}]
              env: [{name: MODE, value: $(HOME)/x}, {name: POD, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}]
              resources: {requests: {cpu: 250m}, limits: {memory: 1.5Gi}}
              readinessProbe: {httpGet: {port: http, path: /ready}}
  - apiVersion: v1
    kind: Service
    metadata: {name: web, namespace: shop}
    spec:
      type: LoadBalancer
      clusterIP: 10.96.0.20
      loadBalancerSourceRanges: [192.0.2.0/24]
      ports: [{port: 80, targetPort: http, nodePort: 30080}]
  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: web, namespace: shop}
    spec: {minAvailable: 30%, selector: {matchExpressions: [{key: app, operator: In, values: [web]}]}}
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: report, namespace: shop}
    spec:
      schedule: 5 4 * * 1-5
      timeZone: Asia/Tokyo
      jobTemplate:
        spec:
          completions: 4
          completionMode: Indexed
          successPolicy: {rules: [{succeededIndexes: "0,2-3"}]}
          template: {spec: {restartPolicy: Never, containers: [{name: report, image: report}]}}
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: web, namespace: shop}
    spec:
      podSelector: {}
      egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}], ports: [{port: 53, endPort: 54}]}]
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: carts.shop.example}
    spec:
      group: shop.example
      scope: Namespaced
      names: {plural: carts, kind: Cart}
      versions:
        - name: v1beta2
          served: true
          storage: true
          additionalPrinterColumns: [{name: Code, type: string, jsonPath: .code}]
          schema:
            openAPIV3Schema:
              type: object
              x-kubernetes-validations: [{rule: self.count < 10}]
              properties:
                code: {type: string, pattern: "^[a-z]{2}$", default: ab, maxLength: 2}
                count: {type: integer, multipleOf: 2, default: 4, enum: [2, 4]}

kustomization:
  resources: [web.yaml]
  namespace: test
  nameSuffix: -b
  labels: [{pairs: {team: x}, includeTemplates: true}]
  commonAnnotations: {owner: x}
  replicas: [{name: web, count: 3}]
  images: [{name: web, newName: shop/web, newTag: "3"}]
  configMapGenerator: [{name: settings, literals: [MODE=test], options: {labels: {team: x}}}]
  patches:
    - target: {kind: Deploy.*, name: "w[a-z]+", annotationSelector: note=x}
      patch: '[{"op": "replace", "path": "/spec/template/spec/containers/0/ports/0/name", "value": "web"}]'
    - patch: "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {minReadySeconds: 3}}"
  replacements:
    - source: {kind: ConfigMap, fieldPath: data.MODE}
      targets:
        - select: {kind: Deployment}
          fieldPaths: ["spec.template.spec.containers.[name=web].env.0.value"]
          options: {delimiter: /, index: 1}

compose:
  name: shop
  services:
    base: {image: "base:${TAG:-1}", stop_grace_period: 1m30s}
    db:
      image: db
      healthcheck: {test: [CMD, ping], interval: 2s, retries: 5}
      tmpfs: ["/run:size=8m"]
      ulimits: {nproc: 100, nofile: {soft: 10, hard: 20}}
      deploy: {replicas: 1, resources: {limits: {cpus: "0.5", memory: 1g}}}
    web:
      extends: {service: base}
      build: {context: ., args: [MODE=test]}
      command: serve --title "a shop"
      depends_on: {db: {condition: service_healthy}}
      environment: {HOME: $HOME, EMPTY: null}
      env_file: [{path: absent.env, required: false}]
      ports: ["127.0.0.1:8000-8001:80-81/tcp", {target: 443, published: "8443"}]
      expose: [9000-9001]
      volumes: ["./src:/src:ro", {type: volume, source: data, target: /data}]
      devices: ["/dev/fuse:/dev/fuse:rw"]
      extra_hosts: ["db=192.0.2.1"]
      networks: {back: {aliases: [shop], ipv4_address: 172.30.0.5}}
      secrets: [{source: key, mode: "0400"}]
      shm_size: 1.5m
      restart: on-failure:2
  networks: {back: {ipam: {config: [{subnet: 172.30.0.0/24}]}}}
  volumes: {data: null}
  secrets: {key: {file: ./key}}

image_config:
  architecture: amd64
  os: linux
  created: "2020-05-06T07:08:09.5Z"
  config:
    User: "10:20"
    Env: [PATH=/bin]
    Cmd: [sh]
    Labels: {a: b}
    ExposedPorts: {80/tcp: {}}
    Volumes: {/data: {}}
    Healthcheck: {Test: [CMD, ping], Interval: 1000000000}
  rootfs: {type: layers, diff_ids: [&digest "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"]}
  history: [{created: "2020-05-06T07:08:09Z", created_by: COPY . .}]

image_manifests:
  - schemaVersion: 2
    mediaType: application/vnd.oci.image.manifest.v1+json
    config: {mediaType: application/vnd.oci.image.config.v1+json, digest: *digest, size: 2}
    layers: [{mediaType: application/vnd.oci.image.layer.v1.tar+gzip, digest: *digest, size: 9, annotations: {a: b}}]
  - schemaVersion: 2
    mediaType: application/vnd.oci.image.index.v1+json
    manifests:
      - mediaType: application/vnd.oci.image.manifest.v1+json
        digest: *digest
        size: 9
        platform: {os: linux, architecture: arm64, variant: v8}

patch:
  - {op: test, path: /spec/replicas, value: 2}
  - {op: copy, from: /spec/template/spec/volumes/0, path: /spec/template/spec/volumes/-}
  - {op: move, from: /metadata/labels/app, path: /metadata/labels/a~1b}
  - {op: remove, path: /spec/template/spec/containers/0/env/1}
