# Runs "evtlog serve", which needs Redis and an S3 bucket. Store their URLs and the tokens in a Secret:
#
#   kubectl create secret generic evtlog --from-literal=redis-url=redis://redis:6379 \
#     --from-literal=bucket='s3://events/prod?region=eu-west-1' \
#     --from-literal=archive-token=$(openssl rand -hex 16) --from-file=tokens.txt
#
# Unless the pods have a role with access to the bucket, also store the S3 credentials:
#
#   kubectl create secret generic evtlog-bucket --from-literal=AWS_ACCESS_KEY_ID=… --from-literal=AWS_SECRET_ACCESS_KEY=…
apiVersion: v1
kind: ConfigMap
metadata:
  name: evtlog-serve
data:
  serve.yaml: |
    streams:
      - name: shop/orders
        keep_last: 100000
    archive:
      nodes: [evtlog-archive-0.evtlog-archive:7461, evtlog-archive-1.evtlog-archive:7461, evtlog-archive-2.evtlog-archive:7461]
      cluster: main
      ca: /tls/ca.crt
      cert: /tls/tls.crt
      key: /tls/tls.key
    http:
      listen: 0.0.0.0:4437
      tokens: /secrets/tokens.txt
    health:
      listen: 0.0.0.0:4438
---
apiVersion: v1
kind: Service
metadata:
  name: evtlog
spec:
  selector: {app: evtlog-serve}
  ports:
    - {name: http, port: 4437}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: evtlog-serve
spec:
  replicas: 2 # any number of servers can append to the same stream
  selector:
    matchLabels: {app: evtlog-serve}
  template:
    metadata:
      labels: {app: evtlog-serve}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "4438"}
    spec:
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: serve
          image: evtlog
          args: [serve, --config=/config/serve.yaml]
          env:
            - {name: GOMEMLIMIT, value: 400MiB} # collect garbage before the limit below is reached
            - name: EVTLOG_REDIS_URL
              valueFrom: {secretKeyRef: {name: evtlog, key: redis-url}}
            - name: EVTLOG_ARCHIVE_TOKEN
              valueFrom: {secretKeyRef: {name: evtlog, key: archive-token}}
            - name: EVTLOG_ARCHIVE_BUCKET
              valueFrom: {secretKeyRef: {name: evtlog, key: bucket}}
          envFrom:
            - secretRef: {name: evtlog-bucket, optional: true}
          ports:
            - {name: http, containerPort: 4437}
            - {name: health, containerPort: 4438}
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 512Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: config
          configMap: {name: evtlog-serve}
        - name: secrets
          secret:
            secretName: evtlog
            items: [{key: tokens.txt, path: tokens.txt}]
        - name: tls
          secret: {secretName: evtlog-client-tls} # the client certificate; see docs/operate/deploy.md
