# An archive cluster of three nodes. "Run on Kubernetes" in docs/operate/deploy.md shows how to create
# the certificates in the Secret evtlog-archive-tls. The admin token has its own Secret, because only
# the nodes and their operator may know it:
#
#   kubectl create secret generic evtlog-archive-admin --from-literal=token=$(openssl rand -hex 16)
apiVersion: v1
kind: Service
metadata:
  name: evtlog-archive
spec:
  clusterIP: None
  publishNotReadyAddresses: true # the nodes must find each other before they are ready
  selector: {app: evtlog-archive}
  ports:
    - {name: archive, port: 7461}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: evtlog-archive
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: evtlog-archive}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: evtlog-archive
spec:
  replicas: 3
  serviceName: evtlog-archive
  podManagementPolicy: Parallel # bootstrapping requires all three nodes to be running
  selector:
    matchLabels: {app: evtlog-archive}
  template:
    metadata:
      labels: {app: evtlog-archive}
      # Prometheus needs ca.crt and the server_name evtlog-archive-0.evtlog-archive, but no client certificate.
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7461", prometheus.io/scheme: https}
    spec:
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: evtlog-archive}
      containers:
        # A node exits with code 6 if its files are damaged. If one of the other nodes is the leader,
        # move the files aside, so that the node rejoins and copies the archive:
        #   kubectl debug evtlog-archive-0 --copy-to=repair --same-node --container=archive --image=busybox -- mv /data/archive /data/archive.damaged
        #   kubectl delete pod repair    # after the pod has completed
        - name: archive
          image: evtlog
          args:
            - archive
            - serve
            - --name=$(POD_NAME)
            - --cluster=main
            - --dir=/data/archive
            - --listen=0.0.0.0:7461
            - --advertise=$(POD_NAME).evtlog-archive:7461
            - --peers=evtlog-archive-0.evtlog-archive:7461,evtlog-archive-1.evtlog-archive:7461,evtlog-archive-2.evtlog-archive:7461
            - --bootstrap
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-ca=/tls/ca.crt
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: EVTLOG_ARCHIVE_TOKEN
              valueFrom: {secretKeyRef: {name: evtlog, key: archive-token}}
            - name: EVTLOG_ARCHIVE_ADMIN_TOKEN
              valueFrom: {secretKeyRef: {name: evtlog-archive-admin, key: token}}
          ports:
            - {name: archive, containerPort: 7461}
          livenessProbe:
            httpGet: {path: /livez, port: archive, scheme: HTTPS}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: archive, scheme: HTTPS}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: evtlog-archive-tls}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
