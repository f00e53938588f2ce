# Encrypted backups of flotilla.yaml in a bucket, and their weekly check. They need two more secrets: docs/operate/backup.md
#
# A failed run is not repeated: it may have stored its backup, and extra ones shorten the history. The pods lack the label of
# the nodes, so that no service sends them clients.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: flotilla-backup
spec:
  schedule: "0 */6 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 86400
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: backup
              image: localhost/flotilla:0.2.4
              args: [backup, create, $(TARGET), --keep-last, "56", --admin-addr, "flotilla-1.$(PODS):7201,flotilla-2.$(PODS):7201,flotilla-3.$(PODS):7201"]
              envFrom:
                - secretRef: {name: flotilla-bucket}
              env:
                - {name: FLOTILLA_SECRET_FILE, value: /etc/flotilla/backup/backup.secret}
                - {name: FLOTILLA_CERTS, value: /etc/flotilla/certs}
                - {name: FLOTILLA_PASSWORD_FILE, value: /etc/flotilla/certs/password}
                # All requests of a backup must reach one node, which the service `flotilla` does not ensure.
                - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
                - {name: PODS, value: flotilla-peers.$(NAMESPACE).svc}
              resources:
                requests: {cpu: 500m, memory: 512Mi}
                limits: {memory: 512Mi}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: backup, mountPath: /etc/flotilla/backup, readOnly: true}
                - {name: certs, mountPath: /etc/flotilla/certs, readOnly: true}
          volumes:
            - {name: backup, secret: {secretName: flotilla-backup, defaultMode: 288}} # 0440
            - name: certs
              secret: {secretName: flotilla, defaultMode: 288, items: [{key: ca.crt, path: ca.crt}, {key: password, path: password}]}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: flotilla-backup-verify
spec:
  schedule: "0 1 * * 0"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 86400
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: backup
              image: localhost/flotilla:0.2.4
              args: [backup, verify, $(TARGET)]
              envFrom:
                - secretRef: {name: flotilla-bucket}
              env:
                - {name: FLOTILLA_SECRET_FILE, value: /etc/flotilla/backup/backup.secret}
              resources:
                requests: {cpu: 500m, memory: 512Mi}
                limits: {memory: 512Mi}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: backup, mountPath: /etc/flotilla/backup, readOnly: true}
          volumes:
            - {name: backup, secret: {secretName: flotilla-backup, defaultMode: 288}} # 0440
