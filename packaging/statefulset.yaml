# Three nodes on Kubernetes. It passes a server-side dry run, but has not run in a cluster.
#
# Set the image to one built from packaging/Dockerfile. docs/runbooks/kubernetes.md creates
# the Secret "dlm" with `dlm cluster init`. With your own CA, it needs:
#   server.crt, server.key  for the DNS name dlm-client.NAMESPACE.svc
#   peer.crt, peer.key      for the DNS name dlm-peer, as server and as client
#   ca.crt, clients.yaml
#
# Pods cannot tell new volumes from lost ones, so a new cluster grants nothing for max-ttl
# (a day). After the first installation, and only then, end that pause as the runbook shows:
#   dlm cluster shorten-pause 0s
apiVersion: v1
kind: Service
metadata:
  name: dlm-client # only ready pods
spec:
  selector: {app: dlm}
  ports:
    - {name: dlm, port: 7420}
---
apiVersion: v1
kind: Service
metadata:
  name: dlm
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other to become ready
  selector: {app: dlm}
  ports:
    - {name: dlm, port: 7420}
    - {name: peer, port: 7421}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dlm
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: dlm}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dlm
spec:
  serviceName: dlm
  replicas: 3
  podManagementPolicy: Parallel # a new cluster needs all three nodes
  selector:
    matchLabels: {app: dlm}
  template:
    metadata:
      labels: {app: dlm}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: dlm}
      containers:
        - name: dlm
          image: registry.example.com/dlm
          args:
            - serve
            - --name=$(POD_NAME)
            - --listen=:7420
            - --data-dir=/var/lib/dlm/raft
            - --pause-if-empty # after the loss of all volumes, and at the first start
            - --peer-listen=0.0.0.0:7421
            - --peer-advertise=$(POD_NAME).dlm:7421
            - --peers=dlm-0.dlm:7421,dlm-1.dlm:7421,dlm-2.dlm:7421
            - --peer-cert=/etc/dlm/peer.crt
            - --peer-key=/etc/dlm/peer.key
            - --peer-ca=/etc/dlm/ca.crt
            - --tls-cert=/etc/dlm/server.crt
            - --tls-key=/etc/dlm/server.key
            - --clients-file=/etc/dlm/clients.yaml
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          readinessProbe:
            httpGet: {path: /readyz, port: 7420, scheme: HTTPS}
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: 7420, scheme: HTTPS}
            initialDelaySeconds: 30
            timeoutSeconds: 5
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dlm}
            - {name: credentials, mountPath: /etc/dlm, readOnly: true}
      volumes:
        - name: credentials
          secret: {secretName: dlm}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
