# A backup every night, and a copy of the archive every ten minutes. docs/operate/kubernetes.md has the steps.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: ordain-backups
spec:
  # Choose a storage class, such as NFS, that outlives the servers' nodes and that user 7100 may write to.
  accessModes: [ReadWriteMany]
  resources:
    # The copy of the archive, and 14 backups of up to 1 GiB. While a registered participant is far behind, each backup
    # also has everything that was ordered since its oldest unread transaction, so allow more for long outages.
    requests: {storage: 100Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: ordain-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7100
            runAsGroup: 7100
            fsGroup: 7100
            fsGroupChangePolicy: OnRootMismatch
            seLinuxOptions: {level: "s0:c710,c711"}
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: ordain
              image: registry.example/ordain:0.2.0
              args: [backup, /backups, --keep, "14"]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: config, mountPath: /etc/ordain, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - name: config
              secret: {secretName: ordain, defaultMode: 288}
            - name: backups
              persistentVolumeClaim: {claimName: ordain-backups}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: ordain-copy-archive
spec:
  # A restore loses what was ordered since the last run.
  schedule: "*/10 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # While its pod exists, even a finished one, the server's claim cannot be deleted.
      ttlSecondsAfterFinished: 10
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7100
            runAsGroup: 7100
            fsGroup: 7100
            fsGroupChangePolicy: OnRootMismatch
            seLinuxOptions: {level: "s0:c710,c711"}
            seccompProfile: {type: RuntimeDefault}
          # Only pods of one node can share the server's volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      statefulset.kubernetes.io/pod-name: ordain-1
          containers:
            - name: ordain
              image: registry.example/ordain:0.2.0
              args: [journal, copy, /var/lib/ordain/state-1/archive, /backups, --size, 80GiB]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: state, mountPath: /var/lib/ordain, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - name: state
              persistentVolumeClaim: {claimName: state-ordain-1}
            - name: backups
              persistentVolumeClaim: {claimName: ordain-backups}
