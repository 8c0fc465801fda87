# Three servers, for Kubernetes 1.29 or later. docs/operate/kubernetes.md has the steps.
apiVersion: v1
kind: Service
metadata:
  name: ordain
spec:
  # Each server has a name of its own, and needs it before it is ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ordain
  ports:
    - {name: peers, port: 7100, protocol: UDP}
    - {name: clients, port: 7101, protocol: UDP}
    - {name: metrics, port: 7190}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ordain
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ordain
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ordain
spec:
  serviceName: ordain
  # As many as ordain.toml has: to change the number, follow the steps for a resize.
  replicas: 3
  ordinals:
    start: 1
  # A cluster forms only when all servers run.
  podManagementPolicy: Parallel
  # Kubernetes' own rolling update ignores the budget above, and deletes a pod while another is down.
  # `kube.sh rollout` evicts them instead.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: ordain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ordain
      annotations:
        kubectl.kubernetes.io/default-container: ordain
    spec:
      # The time of ORDAIN_SET_STAY, and some more in which a server writes its state.
      terminationGracePeriodSeconds: 720
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7100
        runAsGroup: 7100
        fsGroup: 7100
        fsGroupChangePolicy: OnRootMismatch
        # The same as in backups.yaml. With a level of its own, a job would relabel the files that a server uses.
        seLinuxOptions: {level: "s0:c710,c711"}
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: ordain
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: ordain
      containers:
        - name: ordain
          # Where you have pushed it.
          image: registry.example/ordain:0.2.0
          args: [serve, --id, $(SERVER_ID)]
          env:
            - name: SERVER_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - {name: ORDAIN_SET_STATE_DIR, value: "/var/lib/ordain/state-{id}"}
            # The budget counts the pod of a dead node as ready for up to a minute. A server that is evicted then
            # stays for this long, or until the majority does not need it.
            - {name: ORDAIN_SET_STAY, value: 10min}
            # Raise it together with the volume below, which needs twice this size plus 2 GiB.
            - {name: ORDAIN_SET_ARCHIVE_SIZE, value: 2GiB}
            - {name: ORDAIN_SET_METRICS_PORT, value: "7190"}
            - {name: ORDAIN_SET_METRICS_LISTEN, value: host}
          # It exists only for the first start, so that empty volumes never begin another order.
          envFrom:
            - configMapRef: {name: ordain-first-start, optional: true}
          ports:
            - {name: peers, containerPort: 7100, protocol: UDP}
            - {name: clients, containerPort: 7101, protocol: UDP}
            - {name: metrics, containerPort: 7190}
          # The port opens once the server has its name, and has read its journal. A held pod opens none.
          startupProbe:
            httpGet: {path: /live, port: metrics}
            periodSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /live, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            periodSeconds: 1
            # Clients learn a pod's new address once their DNS cache has expired. Unlike minReadySeconds, this
            # also makes drains wait.
            successThreshold: 30
          # No limit for the processor: a throttled server stalls the others.
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/ordain, readOnly: true}
            - {name: state, mountPath: /var/lib/ordain}
      volumes:
        - name: config
          # 0440: root's, and readable by the pod's group.
          secret: {secretName: ordain, defaultMode: 288}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 6Gi}
