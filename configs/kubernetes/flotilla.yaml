# Three nodes or more with TLS and a password, for Kubernetes 1.28 or newer. They need the secret `flotilla` and your build of
# the image: docs/operate/packages.md

# Gives each node a DNS name, for Prometheus and for its peers, which must resolve it before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-peers
  labels: {app.kubernetes.io/name: flotilla}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flotilla}
  ports:
    - {name: peer, port: 7101, targetPort: peer}
    - {name: admin, port: 7201, targetPort: admin}
---
# For clients and operators: any ready node serves any key.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
  labels: {app.kubernetes.io/name: flotilla}
spec:
  selector: {app.kubernetes.io/name: flotilla}
  ports:
    - {name: redis, port: 7001, targetPort: redis}
    - {name: admin, port: 7201, targetPort: admin}
---
# A node is ready once it has caught up, so the next one is evicted only then.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
  labels: {app.kubernetes.io/name: flotilla}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla}
    # Another pod with that label, such as a client, must not count as a healthy node.
    matchExpressions:
      - {key: statefulset.kubernetes.io/pod-name, operator: Exists}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
  labels: {app.kubernetes.io/name: flotilla}
spec:
  serviceName: flotilla-peers
  # At least as many as FLOTILLA_FOUNDERS lists. Further pods join by themselves; drain a node before scaling down.
  # Scale here, not with `kubectl scale`: the next `apply` would delete all further pods at once, whatever the budget.
  replicas: 3
  # Founders get the numbers of their pods as ids. Later nodes get the next free id.
  ordinals: {start: 1}
  # Start all pods at once, since no node becomes ready alone.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and with Parallel deletes a ready pod while another is down. So
  # roll.sh replaces the pods. The null clears the default of an existing StatefulSet.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla}
  template:
    metadata:
      labels: {app.kubernetes.io/name: flotilla}
    spec:
      # On SIGTERM a node answers its clients and transfers its leaderships, within ten seconds on a healthy disk.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # Service links would inject variables such as FLOTILLA_PORT, which look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # By default, pods are deleted regardless of the budget once their machines have had one of these taints for five
      # minutes, even if only the link to the control plane has failed.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute}
      # Two nodes on one machine would be lost together. Remove this to try it on a single machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: flotilla}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: flotilla}
      containers:
        - name: flotilla
          # Replace localhost with your registry. A name without a host would be pulled from a public one.
          image: localhost/flotilla:0.2.4
          args: [serve]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: PODS
              value: flotilla-peers.$(NAMESPACE).svc
            - name: FLOTILLA_PEER_ANNOUNCE
              value: $(POD).$(PODS):7101
            # A pod with an empty volume bootstraps the cluster with these nodes, or joins it if it exists.
            # Each founder stores every write. If you list more than five, also set FLOTILLA_COPIES to 3 or 5.
            - name: FLOTILLA_FOUNDERS
              value: flotilla-1.$(PODS):7101,flotilla-2.$(PODS):7101,flotilla-3.$(PODS):7101
            # Resolves to all pods, so that the cluster is found even if all founders have lost their volumes.
            - name: FLOTILLA_JOIN
              value: $(PODS):7101
            # Kubernetes 1.35 copies this label from the machine to the pod. Without it the node has no zone.
            - name: FLOTILLA_PLACEMENT__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: FLOTILLA_CERTS
              value: /etc/flotilla/certs
            - name: FLOTILLA_PASSWORD_FILE
              value: /etc/flotilla/certs/password
          ports:
            - {name: redis, containerPort: 7001}
            - {name: peer, containerPort: 7101}
            - {name: admin, containerPort: 7201}
          # Both paths answer in plain text and without a password, also while the node starts.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          # The disks of all nodes fill together, and clients must still be able to read and delete then.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=disk", port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
          # A stopping node refuses new clients at once: first let the service stop sending them.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          # The node sizes its memtables and caches by the limit.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/flotilla}
            - {name: certs, mountPath: /etc/flotilla/certs, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # `flotilla import` keeps a piped dump here.
        - name: tmp
          emptyDir: {}
        - name: certs
          secret:
            secretName: flotilla
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # Three times the live data plus 2 GiB, on a disk that honours fsync.
        resources:
          requests: {storage: 20Gi}
