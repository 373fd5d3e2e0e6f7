# Valid objects that test_generated_requests.py changes: pods and their owners.
- apiVersion: v1
  kind: Pod
  metadata:
    name: gated
    labels: {role: api, tide: low}
    annotations: {controller.kubernetes.io/pod-deletion-cost: "5", container.apparmor.security.beta.kubernetes.io/app: runtime/default}
  spec:
    os: {name: linux}
    hostUsers: false
    serviceAccountName: pilot
    activeDeadlineSeconds: 90
    schedulingGates: [{name: tide}]
    resourceClaims: [{name: winch, resourceClaimName: winch}]
    resources: {limits: {memory: 2Gi}}
    affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
        - {topologyKey: deck, labelSelector: {}, matchLabelKeys: [role], mismatchLabelKeys: [tide]}
    containers:
    - name: app
      image: app
      restartPolicy: Never
      restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [4]}}]
      ports: [{containerPort: 53, hostPort: 53, protocol: UDP}]
      env: [{name: KEY, valueFrom: {fileKeyRef: {volumeName: work, path: env, key: KEY}}}]
      resources: {limits: {memory: 1Gi, hugepages-2Mi: 4Mi, sea.example/oar: "2"}, claims: [{name: winch}]}
      lifecycle: {preStop: {sleep: {seconds: 3}}}
      securityContext: {procMount: Unmasked, seccompProfile: {type: Localhost, localhostProfile: a.json}}
      volumeMounts: [{name: maps, mountPath: /maps, readOnly: true, recursiveReadOnly: Enabled}]
    volumes:
    - {name: work, emptyDir: {medium: Memory}}
    - {name: maps, image: {reference: "maps:3"}}
    - {name: token, projected: {sources: [{serviceAccountToken: {path: token, expirationSeconds: 900}}]}}
  status:
    hostIP: 192.0.2.7
    hostIPs: [{ip: 192.0.2.7}]
    resourceClaimStatuses: [{name: winch, resourceClaimName: winch}]
    containerStatuses:
    - {name: app, state: {terminated: {exitCode: 1}}, user: {linux: {uid: 1, gid: 1}}, volumeMounts: [{name: maps, mountPath: /maps}]}
- apiVersion: v1
  kind: PodTemplate
  metadata: {name: windows}
  template:
    spec:
      os: {name: windows}
      hostNetwork: true
      securityContext: {windowsOptions: {hostProcess: true, runAsUserName: 'SEA\pilot', gmsaCredentialSpecName: crew}}
      containers: [{name: app, image: app, securityContext: {windowsOptions: {hostProcess: true}}}]
      volumes:
      - {name: maps, image: {reference: maps}}
      - {name: block, iscsi: {targetPortal: "192.0.2.9:3260", iqn: "iqn.2001-04.example.sea:hold", lun: 1}}
      - {name: cinder, cinder: {volumeID: hold, secretRef: {name: keys}}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: api, annotations: {note: calm}, finalizers: [sea.example/keep]}
  spec:
    strategy: {type: Recreate}
    selector: {matchExpressions: [{key: role, operator: In, values: [api]}]}
    template:
      metadata: {labels: {role: api}}
      spec:
        initContainers: [{name: side, image: "side:2", restartPolicy: Always, readinessProbe: {exec: {command: ["true"]}}}]
        containers: [{name: app, image: "app:2"}]
- apiVersion: batch/v1
  kind: Job
  metadata: {name: manual}
  spec:
    suspend: true
    manualSelector: true
    managedBy: sea.example/queue
    selector: {matchLabels: {role: load}}
    template: {metadata: {labels: {role: load}}, spec: {restartPolicy: OnFailure, containers: [{name: app, image: app}]}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: db}
  spec:
    maxReplicas: 9
    scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: db}
    metrics:
    - {type: External, external: {metric: {name: waves, selector: {matchLabels: {sea: north}}}, target: {type: Value, value: "3"}}}
    - {type: ContainerResource, containerResource: {name: cpu, container: app, target: {type: AverageValue, averageValue: 200m}}}
    behavior: {scaleUp: {tolerance: 50m}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  metadata: {name: simple}
  spec: {maxReplicas: 3, targetCPUUtilizationPercentage: 60, scaleTargetRef: {apiVersion: v1, kind: ReplicationController, name: db}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: db}, spec: {maxUnavailable: 20%, selector: {}}}
